#!/usr/bin/env bash
# Usage: release_notes.sh TAG
# Checks that TAG matches the versions of the crates and the chart, and prints its section of CHANGELOG.md.
set -euo pipefail
cd "$(dirname "$0")/.."

fail() {
    echo "$1" >&2
    exit 1
}

[[ ${1:-} =~ ^v([0-9]+\.[0-9]+\.[0-9]+)$ ]] || fail "TAG must have the form v1.2.0."
version=${BASH_REMATCH[1]}

require_line() {
    grep -qxF "$2" "$1" || fail "The tag is v$version, but $1 lacks the line: $2"
}
require_line Cargo.toml "version = \"$version\""
require_line deploy/helm/outbox-publisher/Chart.yaml "version: $version"
require_line deploy/helm/outbox-publisher/Chart.yaml "appVersion: $version"

notes=$(awk -v version="$version" '/^## / { inside = ($2 == version); next } inside' CHANGELOG.md)
[[ $notes ]] || fail "CHANGELOG.md has no text under: ## $version"
echo "$notes"
