# A node of Quorate. Build it from the root of the repository: docker build -f deploy/Dockerfile -t quorate:0.7.0 .
# For your own program, begin with this image, copy your modules to /app, and pass --export or --application.
FROM python:3.15-slim

# The base image decides the version.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends tini \
    && rm -rf /var/lib/apt/lists/*

WORKDIR /source
COPY . .
# The package is the local folder, so there is no version to pin.
# hadolint ignore=DL3013
RUN pip install --no-cache-dir '.[dns,metrics,postgres]' \
    && useradd --create-home --uid 1000 quorate \
    && mkdir --parents /app /data \
    && chown quorate /data

WORKDIR /app
USER 1000
VOLUME /data
# The port of the node, and that of --metrics.
EXPOSE 9101 9102
# The node handles SIGTERM: it hands its singletons over before it exits.
# tini passes that signal on. It also collects the orphans of ended subprocesses, which would stay as zombies.
ENTRYPOINT ["tini", "--", "quorate"]
CMD ["node", "--name", "node@127.0.0.1:9101", "--data-dir", "/data"]
