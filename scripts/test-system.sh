#!/usr/bin/env bash
# Runs the tests that `make test` leaves out, in stages, and prints the time and CPU time of each.
#
#   [CASES=ci|full|all|soak] scripts/test-system.sh [STAGE ... | --except STAGE]
#
# `ci` is the default, `full` selects only the cases that CI omits, and `all` selects both.
# scripts/test-full.sh also sets AREA, RESUME and RESULTS.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
export PATH="$PWD/.venv/bin:$PWD/var/tools/bin:$PATH"
unset PYTHONDONTWRITEBYTECODE # otherwise every worker compiles every test module

source scripts/stages.sh
selected=("${@:-${system_stages[@]}}")
if [ $# = 2 ] && [ "$1" = --except ]; then
  mapfile -t selected < <(printf '%s\n' "${system_stages[@]}" | grep -vxF -- "$2")
fi

usage() {
  echo "test-system: $1" >&2
  exit 2
}
check_stages "${system_stages[*]}" "${selected[@]}"
case "${CASES:=ci}" in
  ci) cases="system and not full" ;;
  full) cases="full and not soak" ;;
  all) cases="(system or full) and not soak" ;;
  soak) cases="soak" ;;
  *) usage "CASES is '$CASES', but must be ci, full, all or soak" ;;
esac
: "${AREA:=}" "${RESULTS:=test-results/full}"
# A run that does not resume replaces its record, so it must stay out of the full run's folder.
[ -n "${RESUME:-}" ] || RESULTS=test-results/ci

# Deleting the laboratory's fragmented drive images from a disk can take a minute, and other stages would slow its
# drives down. The long cases write too much to keep them in memory.
memory=
if [ "$CASES" = ci ] && [ "$(df --output=avail -B1G /dev/shm 2>/dev/null | tail -1)" -ge 12 ] 2>/dev/null; then
  export POWER_LAB_DIR=${POWER_LAB_DIR:-/dev/shm/holdfast-lab}
  # Without the plus, findmnt reads "no" as a negation and matches every mount.
  findmnt --options +noexec /dev/shm >/dev/null || memory=$(mktemp -d -p /dev/shm)
fi

# Writes to memory take a quarter less CPU time. `tmp_path` stays on the disk, for the tests of the storage engine.
with_servers_in_memory() { # COMMAND ...
  local disk=${TMPDIR:-/tmp}
  PYTEST_DEBUG_TEMPROOT=$disk TMPDIR=${memory:-$disk} "$@"
}

# Returns one exit status for two runs of pytest, which exits with 5 if it selected no test.
combine() { # STATUS STATUS
  case "$1,$2" in
    [05],0) return 0 ;;
    5,5) return 5 ;;
    0,5) [ "$CASES" != ci ] || [ -n "$AREA" ] ;; # in CI, the second run always has tests
    *) return 1 ;;
  esac
}

run_tests() { # STAGE
  local pytest=(pytest --area="$AREA" --results="$RESULTS/$1.jsonl" --resume="${RESUME:-no}")
  local by_file=(-n 3 --dist loadfile --no-loadscope-reorder)
  case "$1" in
    faults) "${pytest[@]}" -m "$cases and exclusive" tests/cluster ;;
    containers) python -m tests.runner.cpu_clock scripts/test-engine.sh "${pytest[@]}" -m "$cases" tests/containers ;;
    operations) "${pytest[@]}" -m "$cases and light and not exclusive" tests/cluster ;;
    clusters)
      # Linux divides CPU time among sessions first, and each drive process has its own. So while dozens of them
      # start, the nodes of other tests stand still for seconds.
      local many_drives=tests/cluster/test_many_drives.py
      with_servers_in_memory "${pytest[@]}" -m "$cases" "$many_drives"
      local alone=$? ignored=(--ignore="$many_drives")
      if [ "$CASES" != ci ]; then
        # These cases share nothing, and would take two hours on one worker.
        local lives=tests/cluster/test_life_cycle.py
        "${pytest[@]}" -m "$cases and not light" -n 3 --maxschedchunk 1 "$lives"
        combine $alone $?
        alone=$? ignored+=(--ignore="$lives")
      fi
      with_servers_in_memory "${pytest[@]}" -m "$cases and not light and not exclusive" "${by_file[@]}" \
        "${ignored[@]}" tests/cluster
      combine $alone $?
      ;;
    interop)
      # These need an idle drive, and the simulation stage still uses the disk.
      with_servers_in_memory "${pytest[@]}" -m "$cases and exclusive" tests/interop
      local exclusive=$?
      with_servers_in_memory "${pytest[@]}" -m "$cases and not exclusive" "${by_file[@]}" -o timeout=600 \
        tests/{compat,authorization,interop,browser,contract}
      combine $exclusive $?
      ;;
    simulation)
      # The low priority must also apply to a session of its own.
      # Other stages can leave this one without CPU time for many minutes, which the timeout must not take for a hang.
      local timeout_s=1800 folders=(tests/{crash,property,sim,unit})
      # The other folders of the core tests have full cases, but no system tests.
      [ "$CASES" = ci ] ||
        timeout_s=10800 folders=(tests --ignore=tests/{authorization,cluster,containers,interop,browser,compat,contract})
      setsid bash -c '{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec nice -n 19 "$@"' - \
        "${pytest[@]}" -m "$cases" -n auto --dist worksteal -o timeout=$timeout_s "${folders[@]}"
      ;;
  esac
}

is_selected() { [[ " ${selected[*]} " == *" $1 "* ]]; }

run() { # STAGE
  is_selected "$1" || return 0
  local began=$SECONDS result=FAILED
  echo "== $1"
  [ -n "${RESUME:-}" ] || rm -f "$RESULTS/$1.jsonl"
  run_tests "$1"
  case "$?,$CASES,$AREA" in
    0,*) result=passed ;;
    5,full,* | 5,soak,* | 5,*,?*) result="has no such cases" ;;
  esac
  local took=$((SECONDS - began)) budget=()
  [ "$CASES" != ci ] || budget=(--budget)
  python -m tests.runner.report "${budget[@]}" "$RESULTS/$1.jsonl"
  printf '== %-10s %3d min %02d s  %s\n' "$1" $((took / 60)) $((took % 60)) "$result" | tee -a "$logs/times"
}

declare -A started
start() { # STAGE
  : >"$logs/$1"
  run "$1" >>"$logs/$1" 2>&1 &
  started[$1]=$!
}

finish() { # STAGE
  tail -n +1 -f --pid="${started[$1]}" "$logs/$1"
}

# A background job ignores Ctrl-C, so its pytest and servers are ended one by one.
end_tree() { # PID
  local child children
  children=$(cat /proc/"$1"/task/*/children)
  kill "$1"
  for child in $children; do end_tree "$child"; done
} 2>/dev/null

clean_up() {
  for job in $(jobs -pr); do end_tree "$job"; done
  rm -rf "$logs" ${memory:+"$memory"}
}

logs=$(mktemp -d)
trap clean_up EXIT
trap 'exit 130' INT

# Tests in virtual time do not depend on the speed of the machine, so they use the idle CPU time from start to end.
start simulation
# `faults` and `containers` assert response times. Only one test that mostly waits runs beside them.
start operations
run faults
run containers
finish operations
run clusters
run interop
finish simulation

echo
cat "$logs/times"
for name in "${selected[@]}"; do
  grep -Eq "^== $name .*(passed|no such cases)$" "$logs/times" || exit 1
done
