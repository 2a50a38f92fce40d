#!/usr/bin/env bash
# Starts docker-compose.yml, waits until every node accepts writes, and prints how to connect.
set -euo pipefail
cd "$(dirname "$0")/.."
wait_s=${WAIT_SECONDS:-180}
nodes=(node1 node2 node3 node4)

scripts/create-env.sh .env
docker compose up --detach --build

echo "waiting until the cluster accepts writes"
deadline=$((SECONDS + wait_s))
for node in "${nodes[@]}"; do
  until reason=$(docker compose exec -T "$node" holdfast healthcheck --path /health/ready/write 2>&1 </dev/null); do
    if [ $SECONDS -ge $deadline ]; then
      docker compose logs --tail 10 "${nodes[@]}" >&2
      echo "$node does not accept writes after $wait_s s: $reason" >&2
      echo "Correct the cause in the logs above, and run \`make up\` again." >&2
      exit 1
    fi
    sleep 1
  done
done

url() { # SERVICE PORT; an override file may publish other ports, or none
  local address
  address=$(docker compose port "$1" "$2" 2>/dev/null | sed -n '1{s/^0\.0\.0\.0:/127.0.0.1:/;p;}') || true
  case "$address" in
    *:[1-9]*) echo "http://$address" ;;
    *) echo "unavailable" ;;
  esac
}

printf '\nThe cluster accepts writes.\n\n'
for node in "${nodes[@]}"; do
  echo "  $node  S3 $(url "$node" 9000)  console $(url "$node" 9001)"
done
cat <<END
  Prometheus $(url prometheus 9090)

The root user and password are in .env. With the AWS CLI:

  . ./.env
  export AWS_ACCESS_KEY_ID="\$HOLDFAST_ROOT_USER" AWS_SECRET_ACCESS_KEY="\$HOLDFAST_ROOT_PASSWORD"
  export AWS_ENDPOINT_URL=$(url node1 9000) AWS_DEFAULT_REGION="\${HOLDFAST_REGION:-us-east-1}"
  aws s3 mb s3://demo && echo hello | aws s3 cp - s3://demo/hello.txt

\`docker compose down\` stops the cluster and keeps its data.
END
