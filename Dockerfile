# Imprint's image. It builds with BuildKit and with the classic builder.

ARG RUST_IMAGE=rust:1.95-bookworm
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
COPY --from=skeleton /skeleton/src .
RUN cargo build --profile "$BUILD_PROFILE" --locked -p imprint-node --bin imprint
# The libraries are built in a step before `node`: at the same time, `raft` and `node` would need 5 GiB. Cargo compares modification
# times, and the sources may be older than the empty files that they replace.
COPY proto proto
COPY raft raft
COPY client client
COPY node/mirror node/mirror
COPY node/schemas node/schemas
RUN find proto raft client node -name '*.rs' -exec touch {} + \
 && cargo build --profile "$BUILD_PROFILE" --locked -p imprint-node --bin imprint
COPY node/console node/console
COPY node/src node/src
# MALLOC_CONF makes the compiler return freed memory at once.
RUN touch node/src/*.rs \
 && MALLOC_CONF=dirty_decay_ms:0 cargo build --profile "$BUILD_PROFILE" --locked -p imprint-node --bin imprint \
 && mv "target/$BUILD_PROFILE/imprint" /imprint \
 && rm -r target

FROM ${RUNTIME_IMAGE}
RUN groupadd --system --gid 7460 imprint \
 && useradd --system --uid 7460 --gid 7460 --home-dir /data --no-create-home --shell /usr/sbin/nologin imprint \
 && install -d -o imprint -g imprint -m 0750 /data
ENV IMPRINT_DATA_DIR=/data
USER imprint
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
