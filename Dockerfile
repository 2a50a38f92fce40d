# One image for every node, for amd64 and arm64; the configuration comes from HOLDFAST_ variables.
FROM python:3.14-slim AS build
WORKDIR /source
RUN python -m venv --without-pip /opt/holdfast
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore
# zfec has no wheel for this Python, so pip compiles it.
RUN apt-get update \
 && apt-get install --yes --no-install-recommends gcc libc6-dev \
 && rm -rf /var/lib/apt/lists/*
COPY pyproject.toml constraints.txt alerts.yml README.md LICENSE ./
# The console serves the manual and the runbooks from the wheel.
COPY docs docs
COPY monitoring monitoring
COPY chaos chaos
COPY erasure erasure
COPY iam iam
COPY locks locks
COPY node node
# Install the wheel, so that the image runs the same artifact as the tests.
RUN pip --python /opt/holdfast/bin/python install --constraint constraints.txt '.[brokers]'
# Write an SBOM for vulnerability scanners to /opt/holdfast/share/sbom.cdx.json.
RUN pip install --no-compile 'cyclonedx-bom==9.0.2' \
 && mkdir /opt/holdfast/share \
 && cyclonedx-py environment --output-file /opt/holdfast/share/sbom.cdx.json /opt/holdfast/bin/python

# `--target compat` runs as root, as MinIO's image does, and so can write to folders that Docker creates for bind mounts.
FROM python:3.14-slim AS compat
LABEL org.opencontainers.image.title="Holdfast" org.opencontainers.image.licenses="Apache-2.0"
# Without bytecode for the standard library, every health check would compile the modules that it imports.
RUN python -m compileall -q -x '/(tests?|site-packages)/' \
    "$(python -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
COPY --from=build /opt/holdfast /opt/holdfast
# Compose files for MinIO use curl and these names in health checks and commands. `mc cp` needs the media types, and
# a takeover of MinIO's drives their hash function.
RUN apt-get update \
 && apt-get install --yes --no-install-recommends curl media-types libhighwayhash0 \
 && rm -rf /var/lib/apt/lists/*
COPY deploy/image /usr/bin
RUN ln -s minio /usr/bin/docker-entrypoint.sh && mkdir -p /opt/bin && ln -s /usr/bin/minio /opt/bin/minio
# They also mount certificates at /root/.minio/certs, which every user must be able to find.
RUN chmod a+rx /root
# /dev/shm is writable even if the root file system is not.
ENV PATH=/opt/holdfast/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 HOME=/root \
    HOLDFAST_URL_FILE=/dev/shm/holdfast.url MC_CONFIG_DIR=/tmp/.mc
# New named volumes inherit the owner of these directories, so the node needs no root. OpenShift runs the
# image with a random user in group 0, which therefore gets the same rights.
RUN groupadd --system --gid 1500 holdfast \
 && useradd --system --uid 1500 --gid holdfast --home-dir /data --shell /usr/sbin/nologin holdfast \
 && mkdir -p /data/disk1 /data/disk2 /data/disk3 /data/disk4 \
 && chown -R holdfast:0 /data \
 && chmod -R g=u /data
# As with MinIO's image, Compose keeps this volume when it recreates a container that has no `volumes` line.
VOLUME /data
WORKDIR /data
EXPOSE 9000 9001 9002
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=30s --timeout=5s --start-period=30s --retries=3 CMD ["holdfast", "healthcheck"]
ENTRYPOINT ["holdfast"]
CMD ["serve", "--default-folder", "/data"]

FROM compat
# A number, because Kubernetes cannot check runAsNonRoot against a name.
USER 1500
