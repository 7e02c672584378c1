# Build from the repository root: docker build -f deploy/Dockerfile -t natsfleet .
# Add `--target start-as-root` for volumes that root owns (docs/howto/containers.md).

# The builder needs Rust and apt. The runtime needs apt, Python 3.11 or newer, and a glibc no older than the builder's.
ARG BUILDER_IMAGE=rust:1.95-slim-trixie
ARG RUNTIME_IMAGE=python:3.13-slim-trixie

FROM ${BUILDER_IMAGE} AS builder
RUN apt-get update \
    && apt-get install --yes --no-install-recommends python3 python3-venv \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY requirements.lock ./
RUN python3 -m venv /build && /build/bin/pip install --no-cache-dir --constraint requirements.lock maturin
COPY pyproject.toml ./
COPY .cargo .cargo
COPY engine engine
COPY bench/loadgen bench/loadgen
# The engine is compiled beside empty stand-ins, so that a change to Python or the README reuses this layer.
RUN mkdir -p natsfleet/shared/engine && touch README.md natsfleet/__init__.py \
    && /build/bin/maturin build --release --locked --out /engine-only
COPY deploy/write_notices.py deploy/
RUN python3 deploy/write_notices.py
COPY README.md LICENSE ./
COPY docs/runbook.md docs/
COPY services natsfleet
RUN /build/bin/maturin build --release --locked --out /wheels

FROM ${RUNTIME_IMAGE} AS server
# Health checks that were written for the official image use wget, nc or pgrep.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends wget netcat-openbsd procps \
    && rm -rf /var/lib/apt/lists/*
# The base image has no bytecode for the standard library, and the server's user cannot write it at a start.
RUN python3 -m compileall -q -x '/(tests?|site-packages)/' "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
RUN useradd --system --uid 10001 --home-dir /var/lib/natsfleet --create-home natsfleet \
    && install --directory --owner natsfleet --mode 700 /etc/natsfleet/secrets \
    && install --directory --owner natsfleet /data
RUN --mount=type=bind,from=builder,source=/wheels,target=/wheels \
    --mount=type=bind,source=requirements.lock,target=/requirements.lock \
    pip install --no-cache-dir --constraint /requirements.lock /wheels/*.whl \
    && ln --symbolic "$(command -v natsfleet)" /usr/local/bin/nats-server \
    && ln --symbolic "$(command -v natsfleet)" /nats-server
COPY deploy/docker-entrypoint.sh /usr/local/bin/
COPY deploy/configs/container.conf /etc/nats/nats-server.conf
COPY deploy/configs/container.conf /nats-server.conf
COPY deploy/configs/service.conf deploy/configs/cluster.conf /etc/natsfleet/
# The entry point compares with these to see whether a configuration was mounted over a default one.
COPY deploy/configs/container.conf deploy/configs/service.conf /usr/share/natsfleet/
COPY deploy/cluster /etc/natsfleet/cluster
COPY deploy/site /etc/natsfleet/site
VOLUME /var/lib/natsfleet
# With this, `natsfleet status`, `health`, `admin` and `store` find the container's node.
ENV NATSFLEET_DATA_DIR=/var/lib/natsfleet
# With this, the server asks for NATS_TOKEN, if that is set, under any entry point.
ENV NATSFLEET_USE_TOKEN=1
EXPOSE 4222 6222 7422 8222
# Check the readiness records. They need no monitoring port, and an open port does not show that every role is ready.
HEALTHCHECK --interval=5s --timeout=3s --start-period=5s --retries=3 CMD ["natsfleet", "status", "--all", "--roles-only"]
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["nats-server", "--config", "/etc/nats/nats-server.conf"]

FROM server AS start-as-root
ENV NATSFLEET_RUN_AS=natsfleet

FROM server
USER 10001
