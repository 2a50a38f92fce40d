#!/usr/bin/env bash
# Creates .venv and installs the project into it. Repeats that only if pyproject.toml or constraints.txt changed.
set -euo pipefail
cd "$(dirname "$0")/.."

python="${PYTHON:-python3}"
stamp=.venv/.installed-for

command -v "$python" >/dev/null || {
  echo "setup: $python is missing: install Python 3.11 or newer (Debian: apt-get install python3 python3-venv)" >&2
  exit 1
}
version="$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')"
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
echo "setup: installing Holdfast and its tools into .venv (a minute or two, once)"
.venv/bin/pip install --disable-pip-version-check --progress-bar off \
  --constraint constraints.txt --editable '.[dev]' |
  grep -vE '^(Requirement already satisfied|  Using cached|  Preparing metadata)' || true
# The pipe hides pip's exit status, so check the result instead.
.venv/bin/python -c 'import fastapi, grpc, zfec, pytest, node.cli' || {
  echo "setup: the installation is incomplete; see pip's messages above" >&2
  command -v gcc >/dev/null ||
    echo "setup: zfec has no wheel for ARM64 or Python 3.14 and needs a compiler: apt-get install gcc libc6-dev python3-dev" >&2
  exit 1
}
compile
echo "$wanted" >"$stamp"
echo "setup: done"
