#!/usr/bin/env bash
# Creates the Docker Compose environment file with random credentials, unless it exists.
set -euo pipefail

file="${1:?usage: create-env.sh FILE}"
if [ -e "$file" ]; then
  exit 0
fi
random() { # prints $1 random hexadecimal characters
  od -An -N "$(($1 / 2))" -tx1 /dev/urandom | tr -d ' \n'
}
umask 077
temporary="$file.$$"
trap 'rm -f "$temporary"' EXIT
cat >"$temporary" <<END
# Created by \`make up\`. Keep a safe copy: users and access keys cannot be decrypted without the cluster secret.
COMPOSE_PROJECT_NAME=holdfast
HOLDFAST_ROOT_USER=root-$(random 8)
HOLDFAST_ROOT_PASSWORD=$(random 40)
HOLDFAST_CLUSTER_SECRET=$(random 64)
END
mv -n "$temporary" "$file"
echo "created $file with random credentials (readable only by you)"
