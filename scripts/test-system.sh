#!/usr/bin/env bash
# Runs the tests that `make test` leaves out.
#
# The `exclusive` tests assert response times, so they run first and without competition. Tests in virtual time do not
# depend on the speed of the machine, so they use the idle CPU time at the lowest priority from start to end.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
export PATH="$PWD/.venv/bin:$PATH"
unset PYTHONDONTWRITEBYTECODE # otherwise every worker compiles every test module

run=(pytest -m "system and not full" --durations=10)
log="$(mktemp)"
trap 'kill $(jobs -p) 2>/dev/null; rm -f "$log"' EXIT
failed=0

# Linux divides CPU time among sessions first, so the low priority must also apply to a session of its own.
# The other tests can leave these without CPU time for many minutes, and the timeout must not mistake that for a hang.
setsid bash -c '{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec nice -n 19 "$@"' - \
  "${run[@]}" -n 2 --dist worksteal -p no:cacheprovider -o timeout=1800 \
  tests/sim tests/crash tests/property >"$log" 2>&1 &
background=$!

echo "== clusters under faults, one test at a time"
"${run[@]}" -m "exclusive and not full" tests/cluster tests/interop || failed=$?

echo "== containers in a Docker engine, one test at a time"
scripts/test-engine.sh "${run[@]}" tests/containers || failed=$?

# These mostly wait for leases and repair, so more workers than cores pay off.
echo "== other clusters"
"${run[@]}" -m "not exclusive and not full" -n 3 --dist loadfile --no-loadscope-reorder \
  tests/cluster || failed=$?

echo "== real servers, clients, browser and drive processes"
"${run[@]}" -m "system and not exclusive and not full" \
  -n 3 --dist loadfile --no-loadscope-reorder -o timeout=600 \
  tests/interop tests/browser tests/compat tests/contract || failed=$?

echo "== simulation, crash points and properties"
tail -n +1 -f --pid="$background" "$log"
wait "$background" || failed=$?
exit "$failed"
