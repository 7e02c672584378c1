# Build from the repository root: docker build -f deploy/Dockerfile -t natsfleet .

# The builder needs Rust and apt. The runtime needs Python 3.11 or newer, and a glibc no older than the builder's.
ARG BUILDER_IMAGE=rust:1.95-slim-trixie
ARG RUNTIME_IMAGE=python:3.13-slim-trixie

FROM ${BUILDER_IMAGE} AS builder
RUN apt-get update \
    && apt-get install --yes --no-install-recommends python3 python3-venv \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY requirements.lock ./
RUN python3 -m venv /build && /build/bin/pip install --no-cache-dir --constraint requirements.lock maturin
COPY pyproject.toml README.md ./
COPY .cargo .cargo
COPY engine engine
COPY bench/loadgen bench/loadgen
COPY services services
RUN /build/bin/maturin build --release --locked --out /wheels

FROM ${RUNTIME_IMAGE}
COPY requirements.lock /tmp/requirements.lock
RUN --mount=type=bind,from=builder,source=/wheels,target=/wheels \
    pip install --no-cache-dir --constraint /tmp/requirements.lock /wheels/*.whl \
    && rm /tmp/requirements.lock \
    && useradd --system --uid 10001 --home-dir /var/lib/natsfleet --create-home natsfleet \
    && install --directory --owner natsfleet --mode 700 /etc/natsfleet/secrets /etc/natsfleet/edge-secrets \
    && ln --symbolic "$(command -v natsfleet)" /usr/local/bin/nats-server
COPY deploy/configs/service.conf deploy/configs/cluster.conf /etc/natsfleet/
COPY deploy/cluster /etc/natsfleet/cluster
COPY deploy/edge /etc/natsfleet/edge
USER 10001
VOLUME /var/lib/natsfleet
EXPOSE 4222 6222 7422 8222
# Check the readiness records, because an open port does not show that every role is ready.
HEALTHCHECK --interval=5s --timeout=3s --start-period=5s --retries=3 CMD ["natsfleet", "status", "/var/lib/natsfleet"]
ENTRYPOINT ["natsfleet", "server"]
CMD ["-c", "/etc/natsfleet/service.conf"]
