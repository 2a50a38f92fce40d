#!/usr/bin/env bash
# Runs lint, type checks and the core tests. Needs nothing outside .venv, and no root.
#
#   scripts/test.sh                  all of these
#   scripts/test.sh ARGUMENT ...     one plain run of pytest with these arguments
set -uo pipefail
cd "$(dirname "$0")/.." || exit
export PATH="$PWD/.venv/bin:$PATH"
unset PYTHONDONTWRITEBYTECODE # otherwise every worker compiles every test module

if [ $# -gt 0 ]; then
  exec pytest -m "not full" "$@"
fi

log="$(mktemp)"
trap 'rm -f "$log"' EXIT
failed=0
results=${RESULTS:-test-results/full}/core.jsonl
if [ -z "${RESUME:-}" ]; then # not a part of the full run, whose record must stay
  results=test-results/ci/core.jsonl
  rm -f "$results"
fi

# Lint uses the CPU time that waiting tests leave. Its output follows theirs.
nice -n 5 make --no-print-directory --old-file=setup lint >"$log" 2>&1 &
lint=$!

# Warnings are errors, except those from the garbage collector, which would fail whichever test happens to be running.
warnings=(-W error -W ignore::ResourceWarning -W default::pytest.PytestUnraisableExceptionWarning)
# Hypothesis looks for references to its own random generator, and misses those that tests/conftest.py has frozen.
warnings+=(-W "ignore:It looks like \`register_random")

# The folders with the longest files come first, so that the workers finish together.
pytest -m "not full and not system" "${warnings[@]}" -n auto --dist loadfile --no-loadscope-reorder \
  --area="${AREA:-}" --results="$results" --resume="${RESUME:-no}" \
  tests/smoke tests/crash tests/sim tests/model tests/conformance tests/unit || failed=$?

wait "$lint" || failed=$?
cat "$log"
python -m tests.runner.report --budget "$results"
exit "$failed"
