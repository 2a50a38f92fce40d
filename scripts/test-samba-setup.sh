#!/usr/bin/env bash
# Unpacks Debian's Samba, and the dependencies that this machine lacks, under var/tools/samba. Starts no service.
# Only `full` tests need it, so they run this script.
set -euo pipefail
cd "$(dirname "$0")/.."

if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
  echo "test-samba-setup: run this as root on Debian" >&2
  exit 1
fi

samba=$PWD/var/tools/samba
packages=(samba samba-ad-provision samba-dsdb-modules samba-vfs-modules)
mkdir -p var/tools
exec 9>"$samba.lock" # several test processes may start together
flock --timeout 600 9
if grep -qsxF "${packages[*]}" "$samba/installed-for"; then exit; fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chown _apt "$work" 2>/dev/null || true # root's apt-get downloads as this user
apt-get update -qq || echo "test-samba-setup: apt-get update failed; using the existing package lists"
apt-get install -y -qq --no-install-recommends --reinstall --download-only -o Dir::Cache::archives="$work" "${packages[@]}"
rm -rf "$samba"
mkdir -p "$samba/usr/lib"
for package in "$work"/*.deb; do dpkg-deb -x "$package" "$samba"; done
if [ -d "$samba/lib" ]; then cp -a "$samba/lib/." "$samba/usr/lib"; fi # the tests use only usr
echo "${packages[*]}" >"$samba/installed-for"
