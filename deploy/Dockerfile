# The container image. Build it in the root of the repository; see docs/how-to/containers.md.
#
#   docker build -f deploy/Dockerfile -t cairn:0.4.0 .
#   docker build -f deploy/Dockerfile --target shell -t cairn:0.4.0-shell .
#
# The checks in tests/deploy read this file and carry out every instruction after `cargo build`.
# The release workflow replaces the stage `build` with a directory, so that the image has the program that it has tested.

FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked --bin cairn
RUN deploy/assemble-image target/release/cairn /image

FROM scratch AS minimal
COPY --from=build /image/root /
COPY --from=build --chown=65532:65532 /image/data /data
LABEL org.opencontainers.image.title=Cairn org.opencontainers.image.licenses=Apache-2.0
# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 65532:65532
ENV PATH=/usr/bin CAIRN_STATE=/data/state CAIRN_LISTEN=:9000 TMPDIR=/data
# S3, the console, and traffic between nodes.
EXPOSE 9000 9100 7000
HEALTHCHECK --interval=5s --timeout=5s --start-period=5m CMD ["cairn", "health"]
ENTRYPOINT ["cairn"]
# The default command is in a variable, for CI services that can set nothing else.
ENV CAIRN_COMMAND="server /data/drive"
CMD ["--command-from-env"]

# The same image with sh, bash, curl and the basic tools, for the scripts and health checks of existing Compose files.
FROM minimal AS shell
COPY --from=build /image/shell /

# The last stage is the default target.
FROM minimal
