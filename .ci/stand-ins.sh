# shellcheck shell=bash
# Optional. For a machine that reaches no image registry, this replaces the `provide_` functions of .ci/run with scripts
# that build Docker, the images and a cluster locally. Without those scripts beside the checkout, it does nothing.

INFRA=$PWD/../shared/infra
CLUSTER=$PWD/../shared/k8s
[ -d "$INFRA" ] || return 0

# There is no stand-in for the default, which is Debian 13.
export BREW_RUNTIME_IMAGE=gcr.io/distroless/cc-debian12:nonroot

BASE_IMAGES=(trixie postgres17 kafka distroless dockerfile)

build_stand_ins() {
    step "stand-in images: $*"
    # The Go programs compile faster without inlining.
    GOFLAGS=-gcflags=all=-l nice -n 19 bash "$INFRA/base-images.sh" "$@" >/dev/null
}

# Usage: prepare_images [EXTRA_IMAGE...]
# The script holds a lock, so a `provide_` function waits for this build, and repeats and reports whatever has failed.
prepare_images() {
    (build_stand_ins "${BASE_IMAGES[@]}" "$@" </dev/null &>/dev/null &)
}

provide_docker() {
    docker info >/dev/null 2>&1 || bash "$INFRA/docker-up.sh"
}

provide_base_images() {
    build_stand_ins "${BASE_IMAGES[@]}"

    # Kafka does not start if its image was built from read-only files.
    local kafka=apache/kafka:4.1.0
    docker run --rm --network none --entrypoint test $kafka -w /opt/kafka/config ||
        printf 'FROM %s\nUSER root\nRUN chmod -R u+w /opt/kafka/config /etc/kafka\nUSER appuser\n' $kafka |
        docker build --quiet --tag $kafka -
}

provide_jaeger() {
    build_stand_ins jaeger
}

provide_rust_image() {
    build_stand_ins rust
}

provide_cluster() {
    kubectl config current-context >/dev/null 2>&1 && return
    step "stand-in cluster"
    "$CLUSTER/build-k8s.sh" >/dev/null
    trap '"$CLUSTER/down.sh" >/dev/null' EXIT
    "$CLUSTER/up.sh"

    local loader
    loader=$(mktemp)
    # shellcheck disable=SC2016
    printf '#!/bin/sh\ndocker save "$1" -o "$0.tar" && %q "$0.tar"; end=$?; rm -f "$0.tar"; exit $end\n' "$CLUSTER/load-image.sh" >"$loader"
    chmod +x "$loader"
    export KUBECTL=$CLUSTER/kubectl HELM="$CLUSTER/in-cluster helm" K8S_LOAD_IMAGE=$loader
}
