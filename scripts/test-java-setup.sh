#!/usr/bin/env bash
# Installs minio-java under var/tools/java, and Debian's JDK and Maven if they are missing. Only a `full` test needs
# them, so that test runs this script.
set -euo pipefail
cd "$(dirname "$0")/.."

if ! { command -v javac && command -v mvn; } >/dev/null; then
  if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
    echo "test-java-setup: install a JDK 17 and Maven, or run this as root on Debian" >&2
    exit 1
  fi
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends default-jdk-headless maven
fi

java=$PWD/var/tools/java
pom=tests/compat/minio_sdks/pom.xml
if ! cmp -s "$pom" "$java/installed-for"; then
  rm -rf "${java:?}/lib"
  mkdir -p "$java"
  cp "$pom" "$java/pom.xml"
  timeout 600 mvn --batch-mode --quiet --file "$java/pom.xml" -DoutputDirectory="$java/lib" \
    org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies
  cp "$pom" "$java/installed-for"
fi
