#!/usr/bin/env bash
# Runs all cases except the soak tests, and continues where an earlier run ended. See docs/design/testing.md.
#
#   [AREA=...] [CASES=all|full] [RESUME=same|any|no] [RESULTS=FOLDER] scripts/test-full.sh [STAGE ...]
set -uo pipefail
cd "$(dirname "$0")/.." || exit
export AREA=${AREA:-} CASES=${CASES:-all} RESUME=${RESUME:-same} RESULTS=${RESULTS:-test-results/full}

source scripts/stages.sh
check_stages "core ${system_stages[*]}" "$@"
.venv/bin/python -m tests.runner.areas "$AREA" >/dev/null || exit
if ! [[ $RESUME =~ ^(same|any|no)$ && $CASES =~ ^(all|full)$ ]]; then
  echo "test-full: RESUME must be same, any or no, and CASES must be all or full" >&2
  exit 2
fi
trap 'exit 130' INT

failed=0 core=no stages=()
if [ $# = 0 ] && [ "$CASES" = all ]; then core=yes; fi
for stage in "$@"; do
  if [ "$stage" = core ]; then core=yes; else stages+=("$stage"); fi
done
if [ $core = yes ]; then
  scripts/test.sh || failed=$?
fi
if [ $# = 0 ] || [ ${#stages[@]} -gt 0 ]; then
  scripts/test-system.sh "${stages[@]}" || failed=$?
fi
if [ "$failed" = 0 ]; then
  echo "test-full: no test failed. Each stage above says how many passed or were skipped."
elif [ "$failed" = 1 ]; then
  echo "test-full: FAILED. After a fix, RESUME=any runs only the tests that have not passed." >&2
fi
exit "$failed"
