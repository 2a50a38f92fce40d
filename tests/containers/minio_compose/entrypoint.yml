# One container that also runs the set-up script. Its secrets have the names that MinIO's image reads by default.
services:
  minio:
    image: minio/minio
    entrypoint: ["/bin/sh", "-ec"]
    command:
      - |
        /opt/bin/minio --compat server /data -console-address :9090 &
        until mc alias set shop http://localhost:9000 shop-admin shop-password; do sleep 1; done
        mc ready shop
        mc mb --ignore-existing shop/site
        mc anonymous set download shop/site
        echo hello >/tmp/logo.webp
        mc cp /tmp/logo.webp shop/site/
        mc admin user add shop app app-password
        mc admin policy attach shop readwrite --user app
        mc mb shop/uploads
        wait
    secrets: [access_key, secret_key]
    volumes:
      - data:/data
    healthcheck:
      test: mc ls shop/uploads && curl -f http://localhost:9090/minio/health/live
secrets:
  access_key:
    file: ./access_key
  secret_key:
    file: ./secret_key
volumes:
  data:
