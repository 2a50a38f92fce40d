# The most common form: a named volume, `mc ready`, and a set-up script in a second container.
services:
  minio:
    image: minio/minio
    command: server /data --address :9000 --console-address ":9001"
    environment:
      MINIO_ROOT_USER: shop-admin
      MINIO_ROOT_PASSWORD: shop-password
      MINIO_SITE_REGION: eu-west-1
      MINIO_DOMAIN: s3.test
      MINIO_SERVER_URL: http://localhost:9000
      MINIO_SCANNER_SPEED: slow
      MINIO_NOTIFY_WEBHOOK_ENABLE_SHOP: "on"
      MINIO_NOTIFY_WEBHOOK_ENDPOINT_SHOP: http://webhook:8080/events
      MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN_SHOP: Bearer shop-token
    volumes:
      - data:/data
    healthcheck:
      test: ["CMD", "mc", "ready", "local"]
  setup:
    image: minio/mc
    depends_on:
      minio: {condition: service_healthy}
    entrypoint: >
      /bin/sh -ec "
      mc alias set shop http://minio:9000 shop-admin shop-password;
      mc ready shop;
      mc mb --ignore-existing shop/uploads;
      mc anonymous set download shop/uploads;
      mc version enable shop/uploads;
      mc admin user add shop app app-password;
      mc admin policy attach shop readwrite --user app;
      mc event add --ignore-existing shop/uploads arn:minio:sqs:eu-west-1:SHOP:webhook --event put;
      "
volumes:
  data:
