# The image of one meshwork node. From the root of the repository:
#   docker buildx build -f k8s/Dockerfile --build-arg BUILD_COMMIT=$(git rev-parse HEAD) -t REGISTRY/meshwork:0.2.0 .
# With PGO=no the dependencies are a layer of their own (cargo-chef): a change of our code compiles our code only.
FROM rust:1.100-slim-bookworm AS chef
# Luau, which runs Redis scripts, is written in C++. Debian removes old versions, so the package is not pinned.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install -y --no-install-recommends g++ && rm -rf /var/lib/apt/lists/*
RUN cargo install cargo-chef --locked --version 0.1.78
WORKDIR /build

FROM chef AS plan
COPY . .
RUN cargo chef prepare --recipe-path recipe.json

FROM chef AS build
COPY --from=plan /build/recipe.json recipe.json
# Profile-guided optimization (docs/operate/deploy.md). "no" builds in less than half the time.
ARG PGO=yes
# Cargo features, such as "otlp,http3".
ARG FEATURES=
RUN [ "$PGO" = yes ] || cargo chef cook --release --locked --bin meshwork --features "$FEATURES" --recipe-path recipe.json
COPY . .
# For `meshwork version`: the build context has no .git.
ARG BUILD_COMMIT=
RUN if [ "$PGO" = yes ]; then \
      rustup component add llvm-tools && binary=$(bash src/cli/build-with-pgo --features "$FEATURES") && \
      install -D "$binary" target/release/meshwork; \
    else \
      cargo build --release --locked --bin meshwork --features "$FEATURES"; \
    fi
# A panic still names its file and line. "no" keeps the names of functions, for backtraces and profilers.
ARG STRIP=yes
RUN mkdir /data; [ "$STRIP" = no ] || strip target/release/meshwork

# For the service `setup` of compose.yaml, which needs a shell.
FROM debian:bookworm-slim AS setup
COPY --from=build /build/target/release/meshwork /usr/local/bin/meshwork
COPY k8s/compose/setup /usr/local/bin/setup
CMD ["bash", "/usr/local/bin/setup"]

# No shell, no package manager; libc, libgcc and libstdc++ only. `nonroot` is uid 65532.
FROM gcr.io/distroless/cc-debian12:nonroot
LABEL org.opencontainers.image.title="meshwork" \
      org.opencontainers.image.licenses="Apache-2.0 OR MIT"
COPY --from=build /build/target/release/meshwork /usr/local/bin/meshwork
COPY LICENSE-APACHE LICENSE-MIT THIRD-PARTY /usr/share/doc/meshwork/
# Docker gives a new volume the owner of this folder.
COPY --from=build --chown=65532:65532 /data /var/lib/meshwork
USER 65532:65532
# Shard k: 7400 + k. HTTP stays on loopback.
EXPOSE 7400/udp 7401/udp
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=6 CMD ["meshwork", "check", "--local"]
ENTRYPOINT ["meshwork"]
CMD ["serve", "--config", "/etc/meshwork/config/meshwork.toml"]
