# An image with the kvorum and clerk commands: docker build -f deploy/Dockerfile -t kvorum .
# Unlike the slim image, the full one has git, from which the version is derived.
FROM python:3.15-trixie AS build
COPY . /src
# The release workflow names the wheel that it publishes, such as dist/kvorum-0.1.0-py3-none-any.whl.
ARG PACKAGE=.
# pyproject.toml bounds the versions of the dependencies.
# hadolint ignore=DL3013
RUN python -m venv /opt/kvorum && /opt/kvorum/bin/pip install --no-cache-dir "/src/${PACKAGE}[cloud,etcd]"

# Both stages name Debian's release, because a later one has no libsodium23.
FROM python:3.15-slim-trixie
# Buckets need the certificates. Some Xeons run faster with this libsodium than with pyzmq's.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates libsodium23 \
    && rm -rf /var/lib/apt/lists/*
# The base image has no bytecode for the standard library, and our user cannot write any. Every
# health check would therefore compile its imports again.
RUN python -m compileall -q "$(python -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
COPY --from=build /opt/kvorum /opt/kvorum
# A new named volume takes its owner and mode from the directory that it is mounted on.
RUN groupadd --gid 7101 kvorum \
    && useradd --no-log-init --uid 7101 --gid 7101 --home-dir /var/lib/kvorum kvorum \
    && install -d -m 700 -o 7101 -g 7101 /var/lib/kvorum /var/backups/kvorum
ENV PATH=/opt/kvorum/bin:$PATH \
    KVORUM_DATA_DIRECTORY=/var/lib/kvorum \
    KVORUM_HOST_LISTEN_ADDRESS=::
USER 7101:7101
EXPOSE 7101 7201 7301
# Checks liveness, not readiness: a node that waits for its peers must not be replaced.
HEALTHCHECK --interval=5s --timeout=5s --start-period=10m CMD ["python", "-c", \
    "import http.client, os, sys; web = http.client.HTTPConnection('127.0.0.1', int(os.getenv('KVORUM_HOST_LISTEN_WEB_PORT') or 7301)); web.request('GET', '/livez'); sys.exit(web.getresponse().status != 200)"]
ENTRYPOINT ["kvorum"]
CMD ["--help"]
