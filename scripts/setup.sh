#!/usr/bin/env bash
# Creates .venv and installs the project into it. Repeats that only if pyproject.toml or constraints.txt changed.
set -euo pipefail
cd "$(dirname "$0")/.."

# A Python that was built without optimizations, as pyenv's is, gives way to the system's build of the same version.
choose_python() {
  local candidate check='import ensurepip, os, sys, sysconfig, venv
built = sysconfig.get_config_var("CONFIG_ARGS") or ""
optimized = "--enable-optimizations" in built or sys.base_prefix == "/usr"
has_wheels = os.uname().machine == "x86_64" and sys.version_info < (3, 14)  # elsewhere pip compiles zfec
can_install = has_wheels or os.path.exists(sysconfig.get_path("include") + "/Python.h")
sys.exit(sys.version_info < (3, 11) or not optimized or not can_install)'
  for candidate in python3 "/usr/bin/python$(python3 -c "$print_version" 2>/dev/null)"; do
    if "$candidate" -c "$check" 2>/dev/null; then
      echo "$candidate"
      return
    fi
  done
  echo python3
}

print_version='import sys; print("%d.%d" % sys.version_info[:2])'
python="${PYTHON:-$(choose_python)}"
stamp=.venv/.installed-for
log=var/setup.log

command -v "$python" >/dev/null || {
  echo "setup: $python is missing: install Python 3.11 or newer (Debian: apt-get install python3 python3-venv)" >&2
  exit 1
}
version="$("$python" -c "$print_version")"
"$python" -c 'import sys; sys.exit(sys.version_info < (3, 11))' || {
  echo "setup: $python is Python $version, and 3.11 or newer is needed: choose another interpreter, as in make PYTHON=python3.12 ..." >&2
  exit 1
}

# pip compiles what it installs, but not the sources of an editable project. With PYTHONDONTWRITEBYTECODE set,
# every node and every command would otherwise compile them at start-up.
compile() { .venv/bin/python -m compileall -q chaos erasure iam locks node; }

wanted="$(cat pyproject.toml constraints.txt | sha256sum | cut -d' ' -f1) python $version"
if [ -x .venv/bin/holdfast ] && [ -f "$stamp" ] && [ "$(cat "$stamp")" = "$wanted" ] &&
  .venv/bin/python -c '' 2>/dev/null; then
  compile
  exit 0
fi

if ! [ -x .venv/bin/pip ] || ! .venv/bin/python -c '' 2>/dev/null; then
  "$python" -c 'import ensurepip, venv' 2>/dev/null || {
    echo "setup: this Python cannot create environments: apt-get install python3-venv (Debian, Ubuntu), then retry" >&2
    exit 1
  }
  echo "setup: creating .venv with Python $version"
  "$python" -m venv --clear .venv
fi
rm -f "$stamp"

# Reduces pip's output to a line for each stage. A terminal also gets a line that shows the current package.
show_progress() {
  local line stage="" next count=0 erase=""
  [ -t 1 ] && erase=$'\r\e[K'
  while IFS= read -r line; do
    case "$line" in
      Collecting*) next="downloading the dependencies" count=$((count + 1)) ;;
      "Building wheels"*) next="building packages" ;;
      "Installing collected packages"*) next="unpacking and compiling packages" ;;
      *"WARNING: Retrying"*) next="waiting for the package index, which does not respond" ;;
      *) continue ;;
    esac
    [ "$next" = "$stage" ] || echo "${erase}setup: $next"
    stage="$next"
    if [ -n "$erase" ] && [[ "$line" =~ ^Collecting\ ([A-Za-z0-9._-]+) ]]; then
      printf '%s  %d: %s' "$erase" "$count" "${BASH_REMATCH[1]}"
    fi
  done
  printf '%s' "$erase"
}

mkdir -p var
echo "setup: installing Holdfast and its tools into .venv (a minute or two, once; the log is $log)"
if ! .venv/bin/pip install --disable-pip-version-check --progress-bar off \
  --constraint constraints.txt --editable '.[dev]' 2>&1 | tee "$log" | show_progress; then
  {
    echo "setup: pip failed with these messages; the full log is $log"
    sed -E '/^ *(Collecting|Downloading|Using cached|Requirement already satisfied|$)/d' "$log" | tail -n 25
    if grep -q zfec "$log" && ! command -v gcc >/dev/null; then
      echo "setup: zfec has no wheel for ARM64 or Python 3.14 and needs a compiler: apt-get install gcc libc6-dev python3-dev"
    fi
  } >&2
  exit 1
fi
compile
echo "$wanted" >"$stamp"
echo "setup: done"
