# A bind mount that Docker creates, secrets in files, a bucket made with mkdir, and curl as the health check.
services:
  minio:
    image: minio/minio
    entrypoint: sh
    command: -c 'mkdir -p /data/uploads && minio server /data --address :9100'
    environment:
      MINIO_ROOT_USER_FILE: root_user
      MINIO_ROOT_PASSWORD_FILE: /run/secrets/root_password
    secrets: [root_user, root_password]
    volumes:
      - ./data:/data
    healthcheck:
      test: curl -f http://localhost:9100/minio/health/live && curl -f http://localhost:9100/minio/health/cluster
secrets:
  root_user:
    file: ./root_user
  root_password:
    file: ./root_password
