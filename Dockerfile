# Imprint's image. It builds with BuildKit and with the classic builder.

ARG RUST_IMAGE=rust:1.100-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

# The manifests, with an empty file for each target that cargo lists. Editing a source file does not change the result, so the
# layer with the compiled dependencies stays cached.
FROM ${RUST_IMAGE} AS skeleton
WORKDIR /src
COPY . .
RUN mkdir /skeleton \
 && find /src -name 'Cargo.*' -exec cp --parents -t /skeleton {} + \
 && cargo metadata --no-deps --format-version 1 > /metadata.json \
 && echo 'fn main() {}' > /empty.rs \
 && grep -o '"src_path":"[^"]*"' /metadata.json | cut -d '"' -f 4 | xargs -I {} install -D /empty.rs /skeleton{}

FROM ${RUST_IMAGE} AS build
# A profile of Cargo.toml.
ARG BUILD_PROFILE=release
WORKDIR /src
# Builds after a change to the given sources. Cargo compares modification times, and they may be older than the empty files that they
# replace. MALLOC_CONF makes the compiler return freed memory at once.
RUN printf '%s\n' 'find "$@" -name "*.rs" -exec touch {} + &&' \
  'MALLOC_CONF=dirty_decay_ms:0 cargo build --profile "$BUILD_PROFILE" --locked -p imprint-node --bin imprint' > /build.sh
COPY --from=skeleton /skeleton/src .
RUN sh /build.sh .
# Cargo would compile the large crates at the same time, and need the sum of their memory. So each has a step.
COPY proto proto
COPY client client
COPY node/schemas node/schemas
RUN sh /build.sh proto client node/schemas
COPY raft raft
RUN sh /build.sh raft
COPY node/mirror node/mirror
COPY node/base node/base
RUN sh /build.sh node/mirror node/base
COPY node/state node/state
RUN sh /build.sh node/state
COPY node/core node/core
RUN sh /build.sh node/core
COPY node/console node/console
COPY node/server node/server
RUN sh /build.sh node/server
COPY node/src node/src
RUN sh /build.sh node/src \
 && mv "target/$BUILD_PROFILE/imprint" /imprint \
 && rm -r target

FROM ${RUNTIME_IMAGE}
RUN groupadd --system --gid 7460 imprint \
 && useradd --system --uid 7460 --gid 7460 --home-dir /data --no-create-home --shell /usr/sbin/nologin imprint \
 && install -d -o imprint -g imprint -m 0750 /data
ENV IMPRINT_DATA_DIR=/data
# Kubernetes checks `runAsNonRoot` only against a number.
USER 7460:7460
WORKDIR /data
VOLUME /data
# gRPC for clients and admin, RPC between nodes, HTTP for the console, metrics and health; the schema registry and Kafka.
EXPOSE 7460 7461 7462 8081 9092
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=4s --start-period=30s --retries=3 \
  CMD ["imprint", "cluster", "wait-ready", "--local", "--server", "127.0.0.1:7460", "--timeout", "3s"]
ENTRYPOINT ["imprint"]
CMD ["serve"]
# For backups to S3.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY LICENSE /usr/share/doc/imprint/
COPY --from=build /imprint /usr/local/bin/imprint
