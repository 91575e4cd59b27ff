#!/usr/bin/env bash
# Packages a copy of the chart and renders it as another chart's dependency. Run it from the repository root.
set -euo pipefail

ALERTS=(OutboxDoesNotFlow NobodyPublishes PublishingFails RowsAreParked SchemaHasDrifted SlotKeepsLog
    ServiceIsNotReady RecordsFailForTopic NotifyQueueIsFilling CredentialRefreshFails TimersAreOverdue OutboxHasGap
    PartitionsAreOverdue)

fail() {
    echo "packaged chart: $1" >&2
    exit 1
}

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

# -P copies a symbolic link as a link, so one that leaves the chart breaks.
cp -RP deploy/helm/outbox-publisher "$scratch"
helm package "$scratch/outbox-publisher" --destination "$scratch/parent/charts" >/dev/null

cat >"$scratch/parent/Chart.yaml" <<'YAML'
apiVersion: v2
name: parent
version: 1.0.0
dependencies:
  - { name: outbox-publisher, version: ">=0.0.0-0", condition: outbox-publisher.enabled }
YAML
cat >"$scratch/parent/values.yaml" <<'YAML'
outbox-publisher:
  enabled: true
  image: { registry: example.com/brew }
  kafka: { brokers: "kafka:9092" }
  sources: { ratings: { secret: database } }
  monitoring: { enabled: true }
YAML

render() {
    helm template test "$scratch/parent" --kube-version=1.34 "$@"
}

rendered=$(render)
alerts=$(sed -n 's/.*"alert":"\([^"]*\)".*/\1/p' <<<"$rendered" | sort)
diff <(printf '%s\n' "${ALERTS[@]}" | sort) - <<<"$alerts" >&2 || fail "alerts are missing (<) or unexpected (>)"

watch=(--set outbox-publisher.console.enabled=true --set outbox-publisher.console.tokenSecret=token
    --set 'outbox-publisher.watches.billing.topics={ratings}' --set outbox-publisher.watches.billing.secret=billing)
! render "${watch[@]}" >/dev/null 2>&1 || fail "a watch renders without allMembersUseInbox"
rendered=$(render "${watch[@]}" --set outbox-publisher.watches.billing.allMembersUseInbox=true)
for text in '"inbox","watch","--by=helm","--of=billing","--topic=ratings"' SOURCES__WATCHED_0__URL ConsumerIsUnchecked; do
    [[ $rendered == *"$text"* ]] || fail "a watch lacks $text"
done

rendered=$(render --set outbox-publisher.enabled=false)
[[ $rendered != *kind:* ]] || fail "enabled: false still renders resources"

echo "packaged chart: renders as a dependency, with ${#ALERTS[@]} alerts"
