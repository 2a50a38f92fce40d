# shellcheck shell=bash
# The stages of the tests, other than `core`. Sourced by test-system.sh and test-full.sh.

# shellcheck disable=SC2034
system_stages=(faults containers operations clusters interop simulation)

check_stages() { # "KNOWN ..." STAGE ...
  local name
  for name in "${@:2}"; do
    [[ " $1 " == *" $name "* ]] && continue
    echo "$(basename "$0" .sh): unknown stage '$name'; the stages are: $1" >&2
    exit 2
  done
}
