#!/usr/bin/env bash
# Installs minio-java under var/tools/java. Only a `full` test needs it, so that test runs this script.
set -euo pipefail
cd "$(dirname "$0")/.."

if ! { command -v javac && command -v mvn; } >/dev/null; then
  echo "test-java-setup: install JDK 25 and Maven 3.10 or later, and put javac and mvn on PATH" >&2
  exit 1
fi

java=$PWD/var/tools/java
pom=tests/compat/minio_sdks/pom.xml
if ! cmp -s "$pom" "$java/installed-for"; then
  rm -rf "${java:?}/lib"
  mkdir -p "$java"
  cp "$pom" "$java/pom.xml"
  timeout 600 mvn --batch-mode --quiet --file "$java/pom.xml" -DoutputDirectory="$java/lib" \
    enforcer:enforce dependency:copy-dependencies
  cp "$pom" "$java/installed-for"
fi
