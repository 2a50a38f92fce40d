#!/usr/bin/env bash
# Every test but the long ones. Those that only compute, on clocks of their own, take what the others leave of the
# processor from the beginning to the end. Meanwhile come those of whole clusters, which count every failed request
# and so have no other company, and then the rest in two parts side by side.
#
#   scripts/test.sh                  all of them
#   scripts/test.sh ARGUMENT ...     one plain run of pytest with these arguments
set -uo pipefail
cd "$(dirname "$0")/.."
export PATH="$PWD/.venv/bin:$PATH"

if [ $# -gt 0 ]; then
  exec pytest -m "not full" "$@"
fi

part=(pytest -m "not full" --durations=15)
# In the background; a test that gets little of the processor is not one that hangs.
beside=("${part[@]}" -p no:cacheprovider -o timeout=900)
# Linux divides the processor among sessions first: in this one, a low priority would not count against clusters.
yielding=(setsid bash -c '{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec nice -n 19 "$@"' -)
computing=(tests/sim tests/crash tests/model tests/property)

logs="$(mktemp -d)"
trap 'kill $(jobs -p) 2>/dev/null; rm -rf "$logs"' EXIT
failed=0

follow() { # NAME PID: shows what it has said and says, until it ends
  echo "== $1"
  tail -n +1 -f --pid="$2" "$logs/$1"
  wait "$2" || failed=$?
}

"${yielding[@]}" "${beside[@]}" "${computing[@]}" >"$logs/computing" 2>&1 &
computing_pid=$!

echo "== clusters"
"${part[@]}" tests/cluster || failed=$?

"${beside[@]}" tests/unit tests/interop >"$logs/units" 2>&1 &
units_pid=$!
echo "== drive processes and clients"
"${part[@]}" --ignore=tests/cluster --ignore=tests/unit --ignore=tests/interop \
  "${computing[@]/#/--ignore=}" || failed=$?

follow units "$units_pid"
follow computing "$computing_pid"
exit "$failed"
