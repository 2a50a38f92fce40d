#!/usr/bin/env bash
# Unpacks Keycloak under var/tools/keycloak, and starts nothing. Only the full tests use it, so they call this script.
set -euo pipefail
cd "$(dirname "$0")/.."

keycloak=$PWD/var/tools/keycloak
artifact=org.keycloak:keycloak-quarkus-dist:26.7.3:tar.gz
mkdir -p var/tools
exec 9>"$keycloak.lock" # several test processes may start together
flock --timeout 1200 9
if grep -qsxF "$artifact" "$keycloak/installed-for"; then exit; fi

work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
# Maven verifies the checksum, and uses the mirror that the machine has configured.
timeout 900 mvn --batch-mode --quiet -Dartifact="$artifact" -DoutputDirectory="$work" \
  -Daether.connector.http.retryHandler.count=5 org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy
rm -rf "$keycloak"
mkdir "$keycloak"
tar -xzf "$work"/*.tar.gz --strip-components=1 -C "$keycloak"
echo "$artifact" >"$keycloak/installed-for"
