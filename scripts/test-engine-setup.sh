#!/usr/bin/env bash
# Installs the private Docker engine of scripts/test-engine.sh into var/tools/engine. Needs root on Debian 12, .venv and
# micromamba. It uses no image registry: Debian's packages and conda-forge's Python stand in for the base images.
set -euo pipefail
cd "$(dirname "$0")/.."
checkout=$PWD
engine=$checkout/var/tools/engine
export DEBIAN_FRONTEND=noninteractive PATH="$PATH:/usr/sbin:/sbin"

tools=(iproute2 iptables libdevmapper1.02.1 libseccomp2 mmdebstrap)
installed=$(dpkg-query -W -f '${Status}\n' "${tools[@]}" 2>/dev/null | grep -c 'ok installed' || true)
if [ "$installed" != ${#tools[@]} ]; then
  apt-get update -qq
  apt-get install -y -qq --no-install-recommends "${tools[@]}"
fi

unpack() { # FOLDER PACKAGE ...; installing the packages would start their services on this machine
  apt-get download -qq "${@:2}"
  for package in ./*.deb; do dpkg-deb -x "$package" "$1"; done
  rm ./*.deb
}

if ! cat scripts/test-engine-setup.sh .python-version | cmp -s - "$engine/installed-by"; then
  echo "test-setup: installing a private Docker engine, Compose and stand-ins for the base images"
  rm -rf --one-file-system "$engine"
  mkdir -p "$engine"
  cd "$engine"
  apt-get update -qq
  unpack docker docker.io containerd runc tini
  unpack prometheus prometheus busybox
  timeout 600 micromamba create --yes --quiet --prefix "$engine/compose" --override-channels -c conda-forge \
    docker-compose=5.5

  # The engine has no network, so the base already has the packages that the Dockerfile installs.
  # shellcheck disable=SC2016
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Codename: bookworm' 'Origin: Debian' | sed -n 1p)
  timeout 1200 unshare --mount mmdebstrap --variant=apt --dpkgopt=force-unsafe-io \
    --include=ca-certificates,gcc,libc6-dev,curl,media-types,libhighwayhash0,passwd \
    bookworm python "$mirror" >bootstrap.log 2>&1 || { tail bootstrap.log >&2 && exit 1; }
  : >python/etc/apt/sources.list
  "$checkout/scripts/install-python.sh" python/opt/python /opt/python
  chroot python /opt/python/bin/python -m venv /usr/local
  printf '[global]\nno-index = true\nfind-links = /wheels\n' >python/etc/pip.conf
  cd "$checkout"
  cat scripts/test-engine-setup.sh .python-version >"$engine/installed-by"
fi

if ! cat pyproject.toml constraints.txt | cmp -s - "$engine/wheels-for"; then
  echo "test-setup: downloading the wheels that the Dockerfile installs"
  .venv/bin/python -m venv "$engine/pip" # the base's version of Python
  wheel=("$engine/pip/bin/pip" wheel --quiet --disable-pip-version-check --wheel-dir "$engine/python/wheels")
  "${wheel[@]}" --constraint constraints.txt --requirement <(.venv/bin/python -c '
import sys, tomllib
project = tomllib.load(sys.stdin.buffer)["project"]
extras = project["optional-dependencies"]
brokers = extras["brokers"][0].removeprefix("holdfast[").removesuffix("]").split(",")
print(*project["dependencies"], *(each for name in brokers for each in extras[name]), sep="\n")' <pyproject.toml)
  "${wheel[@]}" setuptools 'cyclonedx-bom==9.0.2'
  cat pyproject.toml constraints.txt >"$engine/wheels-for"
fi
