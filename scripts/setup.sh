#!/usr/bin/env bash
# Creates .venv and installs the project into it. Repeats that only if the dependencies or the Python version changed.
set -euo pipefail
cd "$(dirname "$0")/.."

version="$(cat .python-version)"
stamp=.venv/.installed-for
log=var/setup.log

is_suitable() { # INTERPRETER
  [ "$("$1" -c 'import sys; print("%d.%d" % sys.version_info[:2])' 2>/dev/null)" = "$version" ]
}

choose_python() {
  local candidate own=var/tools/python-$version
  if [ -n "${PYTHON:-}" ]; then
    is_suitable "$PYTHON" && python=$PYTHON && return
    echo "setup: $PYTHON is not Python $version: choose another interpreter, as in make PYTHON=python$version ..." >&2
    exit 1
  fi
  for candidate in "python$version" python3 "$own/bin/python"; do
    is_suitable "$candidate" && python=$candidate && return
  done
  if ! command -v micromamba >/dev/null; then
    echo "setup: Python $version is missing: install it or micromamba (see docs/start/install.md), then retry" >&2
    exit 1
  fi
  echo "setup: installing Python $version into $own"
  rm -rf "$own" "$own.new"
  scripts/install-python.sh "$own.new" "$PWD/$own"
  mv "$own.new" "$own" # an interrupted installation must not be found above
  python=$own/bin/python
}

# pip compiles what it installs, but not the sources of an editable project. With PYTHONDONTWRITEBYTECODE set,
# every node and every command would otherwise compile them at start-up.
compile() { .venv/bin/python -m compileall -q chaos erasure iam locks node; }

wanted="$(cat pyproject.toml constraints.txt | sha256sum | cut -d' ' -f1) python $version"
if [ -x .venv/bin/holdfast ] && [ -f "$stamp" ] && [ "$(cat "$stamp")" = "$wanted" ] &&
  is_suitable .venv/bin/python; then
  compile
  exit 0
fi

if ! [ -x .venv/bin/pip ] || ! is_suitable .venv/bin/python; then
  choose_python
  "$python" -c 'import ensurepip, venv' 2>/dev/null || {
    echo "setup: this Python cannot create environments: apt-get install python$version-venv (Debian, Ubuntu), then retry" >&2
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
    if grep -qE 'Failed (to build|building wheel for) zfec' "$log"; then
      echo "setup: pip compiles zfec, which needs gcc, libc6-dev and, with a distribution's Python, python$version-dev"
    fi
  } >&2
  exit 1
fi
compile
echo "$wanted" >"$stamp"
echo "setup: done"
