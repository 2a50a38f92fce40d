#!/usr/bin/env bash
# Installs conda-forge's build of the Python in .python-version into a folder. Needs micromamba, and no root.
#
#   scripts/install-python.sh FOLDER [PATH]      # PATH: where the folder will be when it is used, if it is moved
set -euo pipefail
folder="$(realpath -m "${1:?usage: install-python.sh FOLDER [PATH]}")"
version="$(cat "$(dirname "$0")/../.python-version")"

fail() { # REASON
  echo "install-python: $1" >&2
  exit 1
}

command -v micromamba >/dev/null || fail "micromamba is missing; see https://mamba.readthedocs.io for its installation"
[ ! -e "$folder" ] || fail "$folder exists: name a new folder"
# Copies, because hard links into micromamba's cache would carry a later change of these files back there.
timeout 900 micromamba create --yes --quiet --always-copy --prefix "$folder" --relocate-prefix "${2:-$folder}" \
  --override-channels -c conda-forge "python=$version" "python_abi=$version=*_cp${version/./}" ||
  fail "micromamba could not install Python $version from conda-forge into $folder"

# Its OpenSSL has a list of authorities of its own, which would lack those that the machine's owner has added.
for bundle in /etc/ssl/certs/ca-certificates.crt /etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem; do
  if [ -f "$bundle" ]; then
    ln -sf "$bundle" "$folder/ssl/cert.pem"
    break
  fi
done
rm -r "$folder/ssl/certs"
ln -s /etc/ssl/certs "$folder/ssl/certs"
