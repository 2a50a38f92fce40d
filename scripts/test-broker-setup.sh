#!/usr/bin/env bash
# Installs Kafka and RabbitMQ under var/tools, and Debian's Java runtime and Maven if they are missing. Starts no service.
set -euo pipefail
cd "$(dirname "$0")/.."

fail() { # REASON
  echo "test-broker-setup: $1" >&2
  exit 1
}

need() { # COMMAND PACKAGE
  if command -v "$1" >/dev/null; then return; fi
  if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
    fail "install $1, or run this as root on Debian"
  fi
  apt-get update -qq || echo "test-broker-setup: apt-get update failed; using the existing package lists"
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$2"
}

need java default-jre-headless
kafka=$PWD/var/tools/kafka
pom=tests/servers/brokers/kafka-pom.xml
if ! cmp -s "$pom" "$kafka/installed-for"; then
  echo "test-broker-setup: installing Kafka"
  # Maven finds the dependencies, verifies their checksums and uses the mirror that the machine has configured.
  need mvn maven
  rm -rf "$kafka"
  mkdir -p "$kafka"
  cp "$pom" "$kafka/pom.xml"
  timeout 900 mvn --batch-mode --quiet --file "$kafka/pom.xml" -DoutputDirectory="$kafka/lib" \
    -Daether.connector.http.retryHandler.count=5 org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies
  cp "$pom" "$kafka/installed-for"
fi

# RabbitMQ has a prefix of its own, so that Erlang's libraries do not constrain the versions of the other servers.
rabbitmq=$PWD/var/tools/rabbitmq
package="rabbitmq-server=4.2"
if ! grep -qsxF "$package" "$rabbitmq/installed-for"; then
  echo "test-broker-setup: installing RabbitMQ"
  command -v micromamba >/dev/null || fail "micromamba is missing, so RabbitMQ cannot be installed"
  rm -rf "$rabbitmq"
  timeout 900 micromamba create --yes --quiet --prefix "$rabbitmq" --override-channels -c conda-forge "$package"
  echo "$package" >"$rabbitmq/installed-for"
fi
