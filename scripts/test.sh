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

failed=0

# Each of these two uses about one core.
make --no-print-directory --old-file=setup lint &
lint=$!
pytest tests/smoke || failed=$?
wait "$lint" || failed=$?

pytest -m "not full and not system" -n auto --dist loadfile --durations=10 \
  tests/unit tests/conformance tests/authorization tests/model tests/sim tests/crash || failed=$?
exit "$failed"
