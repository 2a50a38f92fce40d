#!/usr/bin/env bash
# Runs a command with a Docker engine: the one that `docker` already reaches, or else a private one.
#
#   scripts/test-engine.sh [--private] COMMAND ...
#
# The private engine needs root and scripts/test-engine-setup.sh. It shares new network, mount and PID namespaces with
# the command, so it has no route out, and its containers, images and volumes end with the command.
set -euo pipefail
engine=$(realpath -m "$(dirname "$0")/../var/tools/engine")

start_engine() {
  ip link set lo up
  mount -t tmpfs tmpfs /run # hides the sockets of this machine's own engine
  # Writing and deleting the many small files of the layers is slow on a disk. Volumes stay there, because in memory
  # they would count against their container's limit.
  if [ "$(awk '/^MemAvailable:/ {print $2}' /proc/meminfo)" -gt $((12 << 20)) ]; then
    mkdir "$state/data" "$state/volumes"
    mount -t tmpfs tmpfs "$state/data"
    mkdir "$state/data/volumes"
    mount --bind "$state/volumes" "$state/data/volumes"
  fi
  unset "${!DOCKER_@}"
  # Debian's engine is too old for the BuildKit client in Compose.
  export DOCKER_HOST=unix:///run/docker.sock DOCKER_CONFIG=$state/client DOCKER_BUILDKIT=0
  mkdir -p "$DOCKER_CONFIG/cli-plugins"
  ln -s "$(find "$engine/compose" -type f -name docker-compose -print -quit)" "$DOCKER_CONFIG/cli-plugins/"
  echo "{\"deprecated-key-path\": \"$state/key.json\"}" >"$state/daemon.json"
  setsid dockerd --config-file "$state/daemon.json" --data-root "$state/data" --dns 127.0.0.1 --iptables=false \
    >"$state/log" 2>&1 </dev/null &
  daemon=$!
  trap 'kill $daemon && timeout 60 tail --pid=$daemon -f /dev/null || true' EXIT
  until timeout 10 docker info >/dev/null 2>&1; do
    if ! kill -0 $daemon 2>/dev/null || [ $SECONDS -gt 120 ]; then
      echo "test-engine: the engine did not start:" >&2
      tail "$state/log" >&2
      exit 1
    fi
    sleep 0.2
  done
}

import_stand_ins() {
  local prometheus
  prometheus=$(grep -o 'prom/prometheus:\S*' "$(dirname "$0")/../docker-compose.yml")
  tar -C "$engine/python" -c . | docker import -c 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin' - python:3.14-slim
  docker build --quiet --tag "$prometheus" --file - "$engine/prometheus" <<'END'
FROM python:3.14-slim
COPY usr/bin/prometheus bin/busybox /usr/bin/
RUN ln -s busybox /usr/bin/wget && install -d -o nobody /prometheus /var/lib/prometheus
USER nobody
WORKDIR /prometheus
ENTRYPOINT ["prometheus"]
END
}

case "${1:?usage: test-engine.sh [--private] COMMAND ...}" in
  --in-namespaces)
    state=$2
    export PATH="$engine/docker/usr/bin:$engine/docker/usr/sbin:$PATH:/usr/sbin:/sbin"
    start_engine
    import_stand_ins >/dev/null
    "${@:3}"
    exit
    ;;
  --private) shift ;;
  *)
    if { timeout 20 docker info && docker compose version; } >/dev/null 2>&1; then
      exec "$@"
    elif [ "$(id -u)" != 0 ] || ! [ -f "$engine/wheels-for" ]; then
      echo "test-engine: no engine responds, and a private one needs root and scripts/test-engine-setup.sh" >&2
      exec "$@" # the tests decide whether to skip or fail
    fi
    ;;
esac

if [ "$(id -u)" != 0 ] || ! [ -f "$engine/wheels-for" ]; then
  echo "test-engine: a private engine needs root and scripts/test-engine-setup.sh" >&2
  exit 1
fi
state=$(mktemp -d -t holdfast-engine-XXXXXX)
trap 'rm -rf --one-file-system "$state"' EXIT
setpriv --pdeathsig KILL unshare --net --pid --mount-proc --kill-child "$0" --in-namespaces "$state" "$@"
