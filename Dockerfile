# syntax=docker/dockerfile:1
#
# Builds the whole workspace once, and has one image target for each binary:
#
#   docker build --target order-service --tag brew/order-service:dev .
#
# With --build-arg PROFILE=dist, the binaries are a quarter smaller and a little faster, but take minutes longer to
# build.
# With PROFILE=quick, which Compose uses, they build much faster and run slower.
#
# To package existing binaries, which must be built for glibc 2.36 or older, pass their folder:
#
#   docker build --target order-service --tag brew/order-service:dev \
#       --build-arg BINARIES=prebuilt --build-context binaries=target/release .

# The stage that supplies the binaries: build or prebuilt.
ARG BINARIES=build
# This image has glibc, OpenSSL, CA certificates and time zones, but no shell or package manager.
ARG RUNTIME_IMAGE=gcr.io/distroless/cc-debian13:nonroot

FROM rust:1.100-bookworm AS build
# librdkafka needs cmake. The Debian release determines the package versions.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends cmake rsync \
    && rm -rf /var/lib/apt/lists/*
ARG PROFILE=release
ARG TARGETARCH
WORKDIR /build
# The sources and the target folder stay in a cache, so that only changes are compiled. rsync compares files by content,
# because a checkout has its own timestamps and Cargo skips files that look old.
RUN --mount=type=bind,target=/context \
    --mount=type=cache,id=brew-registry,target=/usr/local/cargo/registry \
    --mount=type=cache,id=brew-build-$TARGETARCH,target=/build,sharing=locked \
    rsync --recursive --links --checksum --delete --exclude=/target /context/ ./ \
    && if [ "$PROFILE" = quick ]; then features=""; else features=inventory-service/jemalloc; fi \
    && cargo build --profile="$PROFILE" --locked --workspace --bins --features="$features" \
    && for folder in services/* brew; do \
        install -D --target-directory=/out "target/$PROFILE/${folder#services/}" || exit; \
    done

# This stage is empty unless --build-context binaries=FOLDER replaces it.
FROM scratch AS binaries

FROM scratch AS prebuilt
COPY --from=binaries --chmod=755 *-service payment-gateway outbox-publisher inbox-receiver brew /out/

# hadolint ignore=DL3006
FROM ${BINARIES} AS built

# hadolint ignore=DL3006
FROM ${RUNTIME_IMAGE} AS runtime
ARG VERSION=dev
ARG REVISION=unknown
LABEL org.opencontainers.image.vendor="Brew" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$REVISION"
# A service reports these at /buildinfo and in its metrics and traces.
ENV BREW_VERSION="$VERSION" \
    BREW_REVISION="$REVISION"
ENV SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
# Kubernetes can only verify that a user is not root if the id is numeric.
USER 10001:10001
WORKDIR /

FROM runtime AS order-service
LABEL org.opencontainers.image.title="order-service" \
      org.opencontainers.image.description="Accepts orders over gRPC"
COPY --from=built /out/order-service /usr/local/bin/
ENTRYPOINT ["order-service"]

FROM runtime AS inventory-service
LABEL org.opencontainers.image.title="inventory-service" \
      org.opencontainers.image.description="Sets stock aside for orders"
COPY --from=built /out/inventory-service /usr/local/bin/
ENTRYPOINT ["inventory-service"]

FROM runtime AS payment-service
LABEL org.opencontainers.image.title="payment-service" \
      org.opencontainers.image.description="Holds, takes and gives back the money of orders"
COPY --from=built /out/payment-service /usr/local/bin/
ENTRYPOINT ["payment-service"]

FROM runtime AS payment-gateway
LABEL org.opencontainers.image.title="payment-gateway" \
      org.opencontainers.image.description="A sandbox of an outside payment provider"
COPY --from=built /out/payment-gateway /usr/local/bin/
ENTRYPOINT ["payment-gateway"]

FROM runtime AS outbox-publisher
LABEL org.opencontainers.image.title="outbox-publisher" \
      org.opencontainers.image.description="Moves outbox rows to Kafka, in order per aggregate"
COPY --from=built /out/outbox-publisher /usr/local/bin/
ENTRYPOINT ["outbox-publisher"]

FROM runtime AS inbox-receiver
LABEL org.opencontainers.image.title="inbox-receiver" \
      org.opencontainers.image.description="Posts Kafka records to an application, and checks its inbox"
COPY --from=built /out/inbox-receiver /usr/local/bin/
ENTRYPOINT ["inbox-receiver"]

# An added service (docs/shop/extend.md): --target service --build-arg SERVICE=sales-service
# Its program has a fixed name, because ENTRYPOINT expands no argument.
FROM runtime AS service
ARG SERVICE
LABEL org.opencontainers.image.title="$SERVICE"
COPY --from=built /out/${SERVICE:?} /usr/local/bin/service
ENTRYPOINT ["service"]

FROM runtime AS brew
LABEL org.opencontainers.image.title="brew" \
      org.opencontainers.image.description="The web console and the command line: topics, orders, demo, load, verify"
# The console's crash lab starts publishers.
COPY --from=built /out/brew /out/outbox-publisher /usr/local/bin/
COPY --from=built /out/brew /usr/local/bin/brewctl
ENTRYPOINT ["brew"]
