#!/usr/bin/env bash
# Installs what the tests need beyond .venv: other clients, real servers and the laboratory's tools. Starts no service.
# Tests whose program is missing are skipped. With REQUIRE_SERVERS=1, as in CI, a missing program is an error.
set -euo pipefail
cd "$(dirname "$0")/.."

unavailable() { # REASON
  if [ -n "${REQUIRE_SERVERS:-}" ]; then
    echo "test-setup: $1" >&2
    exit 1
  fi
  echo "test-setup: $1; the tests that need them will be skipped"
}

# The Python clients get a separate virtual environment, to keep their dependencies out of .venv.
clients=var/tools/clients
requirements=tests/compat/python-clients.txt
"$clients/bin/pip" --version 2>/dev/null | grep -F "(python $(cat .python-version))" >/dev/null || rm -rf "$clients"
if ! cmp -s "$requirements" "$clients/installed-for"; then
  echo "test-setup: installing the Python clients in $requirements"
  if { [ -d "$clients" ] || .venv/bin/python -m venv "$clients"; } &&
    timeout 1200 "$clients/bin/pip" install --disable-pip-version-check --quiet --no-deps --no-compile \
      --requirement "$requirements"; then
    cp "$requirements" "$clients/installed-for"
  else
    unavailable "pip could not install these clients"
  fi
fi

servers=var/tools/servers
packages=tests/servers/conda-packages.txt
if ! cmp -s "$packages" "$servers/installed-for"; then
  echo "test-setup: installing the programs in $packages"
  # A complete installation is updated in place, because running tests may be using its programs.
  action=install
  if ! [ -f "$servers/installed-for" ]; then
    action=create
    rm -rf "$servers"
  fi
  if ! command -v micromamba >/dev/null; then
    unavailable "micromamba is missing, so these programs cannot be installed"
  elif timeout 1200 micromamba "$action" --yes --quiet --prefix "$PWD/$servers" --override-channels -c conda-forge \
    --file "$packages"; then
    cp "$packages" "$servers/installed-for"
  else
    unavailable "micromamba could not install these programs"
  fi
fi

install_npm_packages() { # SOURCE DESTINATION
  if cmp -s "$1/package-lock.json" "$2/installed-for"; then return; fi
  echo "test-setup: installing the npm packages in $1/package-lock.json"
  mkdir -p "$2"
  cp "$1"/package*.json "$2"
  if PATH="$PWD/$servers/bin:$PATH" timeout 1200 "$servers/bin/npm" ci --prefix "$2" --loglevel=error \
    --ignore-scripts --no-audit --no-fund --no-update-notifier; then
    cp "$1/package-lock.json" "$2/installed-for"
  else
    unavailable "npm could not install these packages"
  fi
}
install_npm_packages tests/compat/javascript var/tools/javascript
install_npm_packages tests/servers/oidc_provider var/tools/oidc_provider

if ! { timeout 20 docker info && docker compose version; } >/dev/null 2>&1; then
  if [ "$(id -u)" != 0 ] || ! grep -qsx VERSION_CODENAME=bookworm /etc/os-release; then
    unavailable "Docker and Compose are not available, and a private engine needs root on Debian 12"
  else
    scripts/test-engine-setup.sh || unavailable "a private Docker engine and Compose could not be installed"
  fi
fi

missing=()
need() { # COMMAND PACKAGE
  PATH="$PATH:/usr/sbin:/sbin" command -v "$1" >/dev/null || missing+=("$2")
}
need ip iproute2
need nft nftables
need mkfs.ext4 e2fsprogs
need mkfs.xfs xfsprogs
need mkfs.btrfs btrfs-progs
need losetup mount
need unshare util-linux
need chromium-headless-shell chromium-headless-shell
need rpmbuild rpm
need curl curl
need gpg gpg
need gpg-agent gpg-agent
need s3fs s3fs
need sftp openssh-client
need zstd zstd
need qemu-x86_64 qemu-user
need systemd-nspawn systemd-container

unpacked=no
[ -x var/tools/bin/prometheus ] && [ -x var/tools/bin/rsyslogd ] && [ -x var/tools/bin/nginx ] && unpacked=yes

# Debian's builds, because conda-forge has no NATS, and its Mosquitto lacks WebSockets. redis-tools contains the server.
# The libraries are those that a minimal Debian 12 lacks.
brokers=var/tools/debian-brokers
broker_packages=(
  mosquitto mosquitto-clients nats-server redis-tools
  libatomic1 libcjson1 libcom-err2 libdlt2 libgssapi-krb5-2 libjemalloc2 libk5crypto3 libkeyutils1 libkrb5-3
  libkrb5support0 liblzf1 libmosquitto1 libnsl2 libssl3 libtirpc3 libwrap0
)
has_brokers=no
grep -qsxF "${broker_packages[*]}" "$brokers/installed-for" && has_brokers=yes

ldap=var/tools/debian-ldap
ldap_packages=(
  slapd ldap-utils
  libcom-err2 libgssapi-krb5-2 libk5crypto3 libkeyutils1 libkrb5-3 libkrb5support0 libldap-2.5-0 libltdl7 libnsl2
  libsasl2-2 libtirpc3 libwrap0
)
has_ldap=no
grep -qsxF "${ldap_packages[*]}" "$ldap/installed-for" && has_ldap=yes

export DEBIAN_FRONTEND=noninteractive
if [ ${#missing[@]} -eq 0 ] && [ "$unpacked" = yes ] && [ "$has_brokers" = yes ] && [ "$has_ldap" = yes ]; then
  : # nothing needs the package lists
elif [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
  apt-get update -qq || echo "test-setup: apt-get update failed; using the existing package lists"
  if [ ${#missing[@]} -gt 0 ]; then
    echo "test-setup: installing ${missing[*]}"
    apt-get install -y -qq --no-install-recommends "${missing[@]}" ||
      unavailable "apt-get could not install ${missing[*]}"
  fi
elif [ ${#missing[@]} -gt 0 ]; then
  unavailable "installing ${missing[*]} requires root and apt-get"
fi

# These packages are unpacked, because installing them would start their services on this machine.
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
chown _apt "$work" 2>/dev/null || true # root's apt-get downloads as this user
unpack() { # DESTINATION PACKAGE...
  rm -f "$work"/*.deb
  (cd "$work" && apt-get download -qq "${@:2}") || return
  mkdir -p "$1" var/tools/bin
  for package in "$work"/*.deb; do dpkg-deb -x "$package" "$1" || return; done
}

wrap() { # FOLDER PROGRAM...: writes scripts that run unpacked programs with the libraries beside them
  for program in "${@:2}"; do
    wrapper="var/tools/bin/${program#*/}"
    cat >"$wrapper" <<WRAPPER
#!/bin/sh
root="\$(dirname "\$0")/../${1##*/}"
LD_LIBRARY_PATH="\$(printf %s: "\$root"/usr/lib/*-linux-*)\$(echo "\$root"/lib/*-linux-*)" exec "\$root/usr/$program" "\$@"
WRAPPER
    chmod 755 "$wrapper"
  done
}

if [ "$unpacked" = no ]; then
  echo "test-setup: unpacking nginx, Prometheus and rsyslog from Debian's packages"
  if unpack var/tools/debian nginx prometheus rsyslog libestr0 libfastjson4; then
    ln -sf ../debian/usr/bin/promtool ../debian/usr/bin/prometheus ../debian/usr/sbin/nginx var/tools/bin/
    cat >var/tools/bin/rsyslogd <<'WRAPPER'
#!/bin/sh
usr="$(dirname "$0")/../debian/usr"
modules="$(echo "$usr"/lib/*/rsyslog)"
LD_LIBRARY_PATH="$(dirname "$modules")" RSYSLOG_MODDIR="$modules/" exec "$usr/sbin/rsyslogd" "$@"
WRAPPER
    chmod 755 var/tools/bin/rsyslogd
  else
    unavailable "apt-get could not download nginx, Prometheus and rsyslog"
  fi
fi

if [ "$has_brokers" = no ]; then
  echo "test-setup: unpacking Mosquitto, NATS and Redis from Debian's packages"
  if unpack "$brokers" "${broker_packages[@]}"; then
    ln -sf redis-check-rdb "$brokers/usr/bin/redis-server" # one program, which acts according to its name
    wrap "$brokers" sbin/{mosquitto,nats-server} bin/{mosquitto_passwd,mosquitto_pub,mosquitto_sub,redis-cli,redis-server}
    echo "${broker_packages[*]}" >"$brokers/installed-for"
  else
    unavailable "apt-get could not download Mosquitto, NATS and Redis"
  fi
fi

if [ "$has_ldap" = no ]; then
  echo "test-setup: unpacking OpenLDAP from Debian's packages"
  if unpack "$ldap" "${ldap_packages[@]}"; then
    wrap "$ldap" sbin/slapd bin/{ldapmodify,ldapsearch,ldapwhoami}
    echo "${ldap_packages[*]}" >"$ldap/installed-for"
  else
    unavailable "apt-get could not download OpenLDAP"
  fi
fi

scripts/test-broker-setup.sh || unavailable "Kafka and RabbitMQ could not be installed"
