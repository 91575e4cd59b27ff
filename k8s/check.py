#!/usr/bin/env python3
"""Renders every overlay and says what is wrong with it: schema, house rules, and the table of who talks to whom.

    make manifests

Needs kubectl (KUBECTL names another one, in one word or several) and the packages of dev/requirements.txt. Custom resources
have no schema here: their API version is held to the list below, and production_rules.py checks their settings.
"""

import copy
import re
import subprocess
import sys
from collections.abc import Iterator

import kubernetes_validate
import production_rules
import sizing
import yaml
from manifests import (
    CHART,
    ROOT,
    Fault,
    Rule,
    Yaml,
    added_services,
    is_in,
    name_of,
    of_kind,
    pods,
    render,
    template,
)

SCHEMA = "1.34"
CUSTOM = {
    "Cluster": "postgresql.cnpg.io/v1",
    "Database": "postgresql.cnpg.io/v1",
    "Kafka": "kafka.strimzi.io/v1",
    "KafkaNodePool": "kafka.strimzi.io/v1",
    "KafkaTopic": "kafka.strimzi.io/v1",
    "KafkaUser": "kafka.strimzi.io/v1",
    "ScaledObject": "keda.sh/v1alpha1",
    "PodMonitor": "monitoring.coreos.com/v1",
    "PrometheusRule": "monitoring.coreos.com/v1",
}
# Not ours: their images have users of their own.
FOREIGN_USERS = 999
# The longest drain_grace_ms among the services.
DRAIN_S = 15
# What an added service may reach.
SERVERS = {"brew-postgres": 5432, "brew-kafka": 9092, "jaeger": 4317}

# The client, the server and the port.
Edge = tuple[str, str, int]


def schema(objects: list[Yaml]) -> Iterator[str]:
    for one in objects:
        kind = one["kind"]
        if kind in CUSTOM and "/" in one["apiVersion"] and one["apiVersion"].split("/")[0].count("."):
            if one["apiVersion"] != CUSTOM[kind]:
                yield f"{name_of(one)}: {one['apiVersion']}, wanted {CUSTOM[kind]}"
            continue
        try:
            kubernetes_validate.validate(one, SCHEMA, strict=True)
        except kubernetes_validate.ValidationError as error:
            yield f"{name_of(one)}: {error.message}"


def restricted(objects: list[Yaml]) -> Iterator[str]:
    for name, _, spec in pods(objects):
        security = spec.get("securityContext", {})
        if security.get("runAsNonRoot") is not True or security.get("runAsUser", 0) < FOREIGN_USERS:
            yield f"{name}: does not say which user it is"
        if security.get("seccompProfile", {}).get("type") != "RuntimeDefault":
            yield f"{name}: no seccomp profile"
        if spec.get("automountServiceAccountToken") is not False:
            yield f"{name}: has a token for the API server"
        if spec.get("enableServiceLinks") is not False:
            yield f"{name}: has service links"
        if spec.get("serviceAccountName", "default") == "default":
            yield f"{name}: no service account of its own"
        for key in ("hostNetwork", "hostPID", "hostIPC"):
            if spec.get(key):
                yield f"{name}: {key}"
        if any("hostPath" in volume for volume in spec.get("volumes", [])):
            yield f"{name}: a path of the node"
        for container in spec.get("initContainers", []) + spec["containers"]:
            yield from restricted_container(f"{name}, {container['name']}", container, security)


def restricted_container(name: str, container: Yaml, pod: Yaml) -> Iterator[str]:
    security = container.get("securityContext", {})
    if security.get("allowPrivilegeEscalation") is not False:
        yield f"{name}: may gain rights"
    if security.get("capabilities", {}).get("drop") != ["ALL"]:
        yield f"{name}: keeps capabilities"
    if security.get("readOnlyRootFilesystem") is not True:
        yield f"{name}: can write to its image"
    image, user = container["image"], security.get("runAsUser", pod.get("runAsUser", 0))
    if "/brew/" in f"/{image}" and user < 10000:
        yield f"{name}: user {user}"
    if not re.search(r"(:(?!latest$)[^/:]+|@sha256:[0-9a-f]{64})$", image):
        yield f"{name}: image {image} has no fixed tag"
    resources = container.get("resources", {})
    if "memory" not in resources.get("limits", {}):
        yield f"{name}: no memory limit"
    if "cpu" in resources.get("limits", {}):
        yield f"{name}: a CPU limit"
    for key in ("cpu", "memory"):
        if key not in resources.get("requests", {}):
            yield f"{name}: no {key} request"
    for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
        if "host" in container.get(probe, {}).get("httpGet", {}):
            yield f"{name}: {probe} names a host"


def deployments(objects: list[Yaml]) -> Iterator[str]:
    budgets = of_kind(objects, "PodDisruptionBudget")
    scaled = {one["spec"]["scaleTargetRef"]["name"] for one in of_kind(objects, "HorizontalPodAutoscaler", "ScaledObject")}
    for one in of_kind(objects, "Deployment"):
        name, spec, pod = name_of(one), one["spec"], template(one)["spec"]
        if one["metadata"]["name"] in scaled and "replicas" in spec:
            yield f"{name}: an autoscaler and a number of replicas"
        if one["metadata"]["labels"].get("app.kubernetes.io/component") not in ("service", "worker"):
            continue
        for container in pod["containers"]:
            probes = [container.get(probe, {}).get("httpGet", {}).get("path") for probe in ("readinessProbe", "livenessProbe")]
            if probes != ["/readyz", "/livez"] or "startupProbe" not in container:
                yield f"{name}: probes {probes}"
            pause = container.get("lifecycle", {}).get("preStop", {}).get("sleep", {}).get("seconds", 0)
            if pod.get("terminationGracePeriodSeconds", 30) <= pause + DRAIN_S:
                yield f"{name}: no time to drain"
            if not pause and any(port["name"] != "admin" for port in container["ports"]):
                yield f"{name}: has no preStop sleep, so it stops listening while it still receives calls"
        if spec["strategy"].get("rollingUpdate", {}).get("maxUnavailable") != 0:
            yield f"{name}: a rollout takes pods away"
        spread = [rule["whenUnsatisfiable"] for rule in pod.get("topologySpreadConstraints", [])]
        if set(spread) != {"ScheduleAnyway"}:
            yield f"{name}: is not spread"
        labels = template(one)["metadata"]["labels"]
        mine = [budget["spec"] for budget in budgets if is_in(budget["spec"]["selector"], labels)]
        if [budget.get("unhealthyPodEvictionPolicy") for budget in mine] != ["AlwaysAllow"]:
            yield f"{name}: {len(mine)} disruption budget(s), or one that a sick pod holds up"


def services(objects: list[Yaml]) -> Iterator[str]:
    for one in of_kind(objects, "Service"):
        found = [spec for _, labels, spec in pods(objects) if is_in({"matchLabels": one["spec"]["selector"]}, labels)]
        if not found:
            yield f"{name_of(one)}: selects no pod"
        names = {port.get("name") for spec in found for container in spec["containers"] for port in container.get("ports", [])}
        for port in one["spec"]["ports"]:
            target = port.get("targetPort", port["port"])
            if found and isinstance(target, str) and target not in names:
                yield f"{name_of(one)}: no container has a port {target}"


def namespaces(objects: list[Yaml]) -> Iterator[str]:
    for one in of_kind(objects, "Namespace"):
        labels = one["metadata"].get("labels", {})
        for mode in ("enforce", "warn", "audit"):
            if labels.get(f"pod-security.kubernetes.io/{mode}") != "restricted":
                yield f"{name_of(one)}: restricted is not set to {mode}"
    if not any(one["spec"]["podSelector"] == {} and set(one["spec"]["policyTypes"]) == {"Ingress", "Egress"}
               and not one["spec"].get("ingress") and not one["spec"].get("egress")
               for one in of_kind(objects, "NetworkPolicy")):
        yield "no policy denies everything else"


def edges(objects: list[Yaml], direction: str, peer_key: str) -> set[Edge]:
    """Which of our pods may talk to which, as one direction's policies say."""
    workloads = {labels["app.kubernetes.io/name"]: labels for _, labels, _ in pods(objects)}
    found: set[Edge] = set()
    for one in of_kind(objects, "NetworkPolicy"):
        here = [name for name, labels in workloads.items() if is_in(one["spec"]["podSelector"], labels)]
        for rule in one["spec"].get(direction, []):
            peers = [peer["podSelector"] for peer in rule.get(peer_key, []) if set(peer) == {"podSelector"}]
            there = [name for name, labels in workloads.items() if any(is_in(peer, labels) for peer in peers)]
            for port in rule["ports"]:
                found |= {(a, b, port["port"]) for a in here for b in there}
    return found


def in_the_docs() -> set[Edge]:
    """The rows `| a, b | c | 1, 2 |` under the heading in docs/operations/kubernetes.md."""
    text = (ROOT / "docs/operations/kubernetes.md").read_text()
    part = text.split("## Network policies", 1)[1].split("\n## ", 1)[0]
    rows = re.findall(r"^\| ([a-z, -]+) \| ([a-z-]+) \| ([0-9, ]+) \|$", part, re.MULTILINE)
    return {(a.strip(), to, int(port)) for froms, to, ports in rows for a in froms.split(",") for port in ports.split(",")}


def network(objects: list[Yaml]) -> Iterator[str]:
    out = edges(objects, "egress", "to")
    into = {(a, b, port) for b, a, port in edges(objects, "ingress", "from")}
    for edge in sorted(out ^ into):
        yield f"edge {edge}: {'no policy lets it in' if edge in out else 'no policy lets it out'}"
    docs = in_the_docs() | {(name, *server) for name in added_services(objects) for server in SERVERS.items()}
    for edge in sorted(out ^ docs):
        yield f"edge {edge}: {'not in docs/operations/kubernetes.md' if edge in out else 'in docs/operations/kubernetes.md only'}"


# The rules must find each of these in the local overlay.
FAULTS: list[Fault] = [
    ("Deployment order-service", ("spec", "replica"), 2),
    ("Deployment order-service", ("spec", "replicas"), 2),
    ("Deployment order-service", ("spec", "strategy", "rollingUpdate", "maxUnavailable"), 1),
    ("Deployment order-service", ("spec", "template", "spec", "enableServiceLinks"), True),
    ("Deployment order-service", ("spec", "template", "spec", "securityContext", "runAsUser"), 0),
    ("Deployment order-service", ("spec", "template", "spec", "terminationGracePeriodSeconds"), 15),
    ("Deployment order-service", ("spec", "template", "spec", "containers", 0, "image"), "brew/order-service:latest"),
    ("Deployment order-service", ("spec", "template", "spec", "containers", 0, "livenessProbe", "httpGet", "path"), "/readyz"),
    ("Deployment order-service", ("spec", "template", "spec", "containers", 0, "resources", "limits"), None),
    ("Deployment order-service", ("spec", "template", "spec", "initContainers", 0, "securityContext"), None),
    ("Deployment order-service", ("spec", "template", "spec", "containers", 0, "lifecycle"), None),
    ("HorizontalPodAutoscaler order-service", ("spec", "maxReplicas"), 12),
    ("StatefulSet brew-postgres", ("spec", "template", "spec", "containers", 0, "resources", "limits", "memory"), "512Mi"),
    ("Service order-service", ("spec", "ports", 0, "targetPort"), "gprc"),
    ("Service order-service", ("spec", "selector", "app.kubernetes.io/name"), "orders"),
    ("PodDisruptionBudget order-service", ("spec", "unhealthyPodEvictionPolicy"), None),
    ("Namespace brew", ("metadata", "labels", "pod-security.kubernetes.io/enforce"), "baseline"),
    ("NetworkPolicy default-deny", ("spec", "podSelector"), {"matchLabels": {"some": "pods"}}),
    ("NetworkPolicy to-kafka", ("spec", "egress", 0, "ports", 0, "port"), 9093),
    ("NetworkPolicy to-postgres", ("spec", "egress"), None),
]


def blind(objects: list[Yaml], faults: list[Fault], rules: list[Rule]) -> Iterator[str]:
    """The faults that no rule finds."""
    for name, path, value in faults:
        spoilt = copy.deepcopy(objects)
        part = whole = next(one for one in spoilt if name_of(one).startswith(name))
        for key in path[:-1]:
            part = part[key]
        if value is None:
            part.pop(path[-1])
        else:
            part[path[-1]] = value
        found = [text for rule in rules for text in rule(spoilt)]
        if not found and not list(schema([whole])):
            yield f"{name}: no rule finds {path[-1]}: {value}"


RULES: list[Rule] = [restricted, deployments, services, namespaces, sizing.overlay]


def alerts() -> Iterator[str]:
    """Checks that the Prometheus operator's rules and the chart's alerts match alerts.yml."""
    folder = ROOT / "deploy" / "prometheus"
    plain, resource = (yaml.safe_load((folder / name).read_text()) for name in ("alerts.yml", "prometheus-rule.yaml"))
    if not plain["groups"] == resource["spec"]["groups"] == yaml.safe_load((CHART / "alerts.yml").read_text())["groups"]:
        yield "a generated copy differs from alerts.yml; run deploy/generate_alerts.sh"


NAMESPACE = "team-a"
ALLOW_SECOND_OUTBOX = "--set=migration.allowSecondOutbox=true"
REQUIRED_VALUES = ["image.registry=example.com/brew", "kafka.brokers=kafka:9092", "sources.ratings.secret=database"]
OPTIONAL_VALUES = ["serviceAccountName=cloud", "sources.ratings.migrationSecret=owner", "env.BREW__KAFKA__MAX_MESSAGE_BYTES=2000000"]
OPTIONAL_VALUES += [f"{part}.enabled=true" for part in ("autoscaling", "monitoring", "console")]
OPTIONAL_VALUES += ["autoscaling.prometheusUrl=http://prometheus", "console.tokenSecret=console"]


def helm_template(*values: str) -> subprocess.CompletedProcess[str]:
    command = ["helm", "template", "test", str(CHART), f"--kube-version={SCHEMA}", f"--namespace={NAMESPACE}"]
    command += [f"--set={one}" for one in (*REQUIRED_VALUES, *values)]
    return subprocess.run(command, check=False, capture_output=True, text=True)


def chart() -> Iterator[str]:
    """Renders the Helm chart with every option turned on, with values that it must refuse, and as a dependency."""
    rendered = helm_template(*OPTIONAL_VALUES)
    if rendered.returncode:
        yield rendered.stderr
    objects = [one for one in yaml.safe_load_all(rendered.stdout) if one]
    yield from (text for rule in (schema, restricted, services) for text in rule(objects))
    if [name for name, _, spec in pods(objects) if "/etc/brew/owner" in str(spec)] != ["Job test-brew-migrate"]:
        yield "only the migration Job may mount migrationSecret"
    if "Job test-migration" in map(name_of, objects):
        yield "the hook would delete a parent chart's Job named RELEASE-migration"
    yield from chart_alerts(objects)
    for mistake, named in [
        ("kafka.brokers=", "brokers"),
        ("replica=3", "replica"),
        ("console.enabled=true", "tokenSecret"),
        ("sources.ratings.debeziumSecret=", "debeziumSecret"),
        ("image.digest=1.2.0", "digest"),
        ("fullnameOverride=My_Name", "fullnameOverride"),
        ("jobs.deadlineSeconds=-1", "deadlineSeconds"),
        # Helm would silently leave out a Job with an unknown hook.
        ("jobs.hook=postinstall", "hook"),
        (r"jobs.annotations.helm\.sh/hook=post-install", "jobs.hook"),
    ]:
        if named not in helm_template(mistake).stderr:
            yield f"{mistake} is not refused with a message that names {named}"
    if subprocess.run([CHART.parent / "package_test.sh"], cwd=ROOT, check=False).returncode:
        yield "package_test.sh failed"


def chart_alerts(objects: list[Yaml]) -> Iterator[str]:
    found = of_kind(objects, "PrometheusRule")
    if not found:
        yield "there are no alerts"
    for one in found:
        rules = one["spec"]["groups"][0]["rules"]
        selector = f'pod=~"{one["metadata"]["name"]}-.*"'
        if not rules or any(selector not in rule["expr"] or "}{" in rule["expr"] for rule in rules):
            yield "every alert must have one selector, for the release's pods"
        if unrouted := [rule["alert"] for rule in rules if rule["labels"].get("namespace") != NAMESPACE]:
            yield f"{name_of(one)}: these alerts lack the label namespace: {', '.join(unrouted)}"


def chart_receiver() -> Iterator[str]:
    """Checks that a receiver gets its own database, and none of the publisher's secrets and settings."""
    values = [f"receivers.late_fees.{value}" for value in ("topics={a,b}", "url=http://loyalty/events", "secret=points")]
    values.append("receivers.late_fees.batch=100")
    rendered = helm_template(*OPTIONAL_VALUES, *values, "env.BREW__RELAY__BATCH_SIZE=10")
    if rendered.returncode:
        yield rendered.stderr
    objects = [one for one in yaml.safe_load_all(rendered.stdout) if one]
    yield from (text for rule in (schema, restricted, services, chart_alerts) for text in rule(objects))
    pod = str([spec for name, _, spec in pods(objects) if name == "Deployment test-rcv-late-fees"])
    wanted = ("/inbox-receiver:", "'a,b'", "'late_fees'", "'100'", "/etc/brew/points/url", "BREW__KAFKA__MAX_MESSAGE_BYTES")
    yield from (f"the receiver lacks {text}" for text in wanted if text not in pod)
    yield from (f"the receiver has {text}" for text in ("/etc/brew/database", "BREW__RELAY") if text in pod)


def chart_jobs() -> Iterator[str]:
    """Checks that each workload of the production page mounts only its own logins."""
    values = f"--values={ROOT}/docs/quickstart/values.yaml"
    command = ["helm", "template", "test", str(CHART), values, "--set=topics.secrets={kafka-admin}"]
    command += [f"--set={one}" for one in (*REQUIRED_VALUES, "serviceAccountName=cloud") if not one.startswith("sources.")]
    objects = [one for one in yaml.safe_load_all(subprocess.check_output(command)) if one]
    yield from (text for rule in (schema, restricted, services) for text in rule(objects))

    mounted = {
        name: [one["secret"]["secretName"] for one in spec["volumes"] if "secret" in one]
        for name, _, spec in pods(objects)
    }
    if mounted != {
        "Job test-brew-migrate": ["postgres-ca", "brew-owner"],
        "Job test-brew-inbox-app": ["postgres-ca", "handler-token", "brew-owner"],
        "Job test-brew-topics": ["postgres-ca", "kafka-admin"],
        "Deployment test-publisher": ["postgres-ca", "brew-publisher"],
        "Deployment test-rcv-app": ["postgres-ca", "brew-receiver", "handler-token"],
        "Deployment test-console": ["postgres-ca", "brew-operator"],
    }:
        yield f"the workloads mount the wrong Secrets: {mounted}"

    for option, is_guarded in [("--no-hooks=false", True), ("--is-upgrade", False), (ALLOW_SECOND_OUTBOX, False)]:
        if (b"BREW_NO_SECOND_OUTBOX" in subprocess.check_output([*command, option])) != is_guarded:
            yield f"with {option}, BREW_NO_SECOND_OUTBOX is wrongly present or absent"


def rendered_jobs(*values: str) -> list[Yaml]:
    """Renders one Job of each kind."""
    watch = ("topics={ratings}", "allMembersUseInbox=true", "source=ratings", "migrationSecret=owner")
    watches = [f"watches.billing.{value}" for value in watch]
    rendered = helm_template(*OPTIONAL_VALUES, "topics.create={ratings}", *watches, *values)
    if rendered.returncode:
        sys.exit(f"Helm chart: {' '.join(values)}: {rendered.stderr}")
    return of_kind([one for one in yaml.safe_load_all(rendered.stdout) if one], "Job")


def chart_deadlines() -> Iterator[str]:
    """Checks that a Job whose pod cannot start, for example without its Secret, fails in the end."""
    for values, seconds in [
        ([], 3600),
        # `helm upgrade --reuse-values` leaves out the keys that the installed chart did not have.
        (["jobs=null"], 3600),
        (["jobs.deadlineSeconds=2000000"], 2000000),
        (["jobs.deadlineSeconds=0"], None),
    ]:
        deadlines = [job["spec"].get("activeDeadlineSeconds") for job in rendered_jobs(*values)]
        if deadlines != [seconds] * 4:
            yield f"with {values}, the Jobs' deadlines are {deadlines} instead of {seconds}"


def chart_hooks() -> Iterator[str]:
    """Checks the Jobs' default hooks, and that a user can change, extend or remove them."""
    for values, changed in [
        ([], {}),
        (["jobs=null"], {}),
        ([r"jobs.hook=post-install\,pre-upgrade"], {"helm.sh/hook": "post-install,pre-upgrade"}),
        ([r"jobs.annotations.argocd\.argoproj\.io/hook=Sync"], {"argocd.argoproj.io/hook": "Sync"}),
        ([r"jobs.annotations.helm\.sh/hook-delete-policy=hook-failed"], {"helm.sh/hook-delete-policy": "hook-failed"}),
    ]:
        annotations = {job["metadata"]["name"]: job["metadata"]["annotations"] for job in rendered_jobs(*values)}
        for weight, name in enumerate(["migrate", "inbox-billing", "topics", "watch-billing"]):
            defaults = {
                "helm.sh/hook": "pre-install,pre-upgrade",
                "helm.sh/hook-weight": str(weight),
                "helm.sh/hook-delete-policy": "before-hook-creation,hook-succeeded",
            }
            if annotations.get(f"test-brew-{name}") != defaults | changed:
                yield f"with {values}, the Job {name} has the wrong annotations"

    # The longest prefix and a second inbox give two names that differ only after the cut.
    receiver = [f"receivers.billing2.{value}" for value in ("topics={a}", "secret=points", "migrationSecret=owner")]
    jobs = rendered_jobs("jobs.hook=", f"fullnameOverride={'n' * 50}", *receiver)
    yield from schema(jobs)
    if any(job["metadata"]["annotations"] for job in jobs):
        yield "without a hook, a Job still has annotations"
    names = [job["metadata"]["name"] for job in jobs]
    if len(set(names)) != 5 or not all(len(name) <= 63 and re.search(r"-1-\d$", name) for name in names):
        yield f"without a hook, each Job needs its own valid name with the revision, unlike {names}"


def chart_overrides() -> Iterator[str]:
    """Checks that a name, a security context, a priority class and the digests reach every workload."""
    prefix, publisher, console = "n" * 50, "sha256:" + "a" * 64, "sha256:" + "b" * 64
    values = [f"fullnameOverride={prefix}-too-long", "podSecurityContext.runAsUser=20000", "priorityClassName=high"]
    rendered = helm_template(*OPTIONAL_VALUES, *values, f"image.digest={publisher}", f"image.consoleDigest={console}")
    if rendered.returncode:
        yield rendered.stderr
    objects = [one for one in yaml.safe_load_all(rendered.stdout) if one]
    yield from (text for rule in (schema, restricted, services) for text in rule(objects))
    for one in objects:
        if re.search(r"\btest\b", str(one)) or not re.fullmatch(prefix + ".{,13}", one["metadata"]["name"]):
            yield f"{name_of(one)}: ignores fullnameOverride, or its name exceeds 63 characters"
    for name, _, spec in pods(objects):
        if spec["securityContext"]["runAsUser"] != 20000 or spec.get("priorityClassName") != "high":
            yield f"{name}: ignores podSecurityContext or priorityClassName"
        if spec["containers"][0]["image"].partition("@")[2] != (console if name.endswith("-console") else publisher):
            yield f"{name}: does not have its image's digest"


def chart_connector() -> Iterator[str]:
    """Checks that a connector's file reaches every workload, because each one loads the publisher's settings."""
    rendered = helm_template(*OPTIONAL_VALUES, "sources.my_shop.secret=shop", "sources.my_shop.debeziumSecret=debezium")
    if rendered.returncode:
        yield rendered.stderr
    objects = [one for one in yaml.safe_load_all(rendered.stdout) if one]
    for name, _, spec in pods(objects):
        container = spec["containers"][0]
        paths = {one["name"]: one["value"] for one in container["env"] if one["name"].endswith("__DEBEZIUM")}
        if paths != {"BREW__SOURCES__MY_SHOP__DEBEZIUM": "/etc/brew/debezium/connector"}:
            yield f"{name}: has the wrong connector files: {paths}"
        secrets = {one["name"]: one["secret"]["secretName"] for one in spec["volumes"] if "secret" in one}
        mounts = {one["mountPath"]: secrets.get(one["name"]) for one in container["volumeMounts"]}
        if mounts.get("/etc/brew/debezium") != "debezium":
            yield f"{name}: does not mount debeziumSecret"


def main() -> int:
    complaints = [f"deploy/prometheus: {text}" for text in alerts()]
    # `network` does not apply to production, where the operators create the other ends of the connections.
    for overlay, rules, faults in [
        ("local", [*RULES, network], FAULTS),
        ("production", [*RULES, *production_rules.RULES], production_rules.FAULTS),
    ]:
        objects = render(overlay)
        found = [text for rule in [schema, *rules] for text in rule(objects)]
        found += blind(objects, faults, rules)
        complaints += [f"{overlay}: {text}" for text in found]
        print(f"{overlay}: {len(objects)} objects, {len(found)} problem(s)")
    complaints += [f"without Strimzi: {text}" for text in production_rules.external_kafka()]
    complaints += [*production_rules.marks(), *production_rules.checklist(), *sizing.compose()]
    for check in (chart, chart_overrides, chart_connector, chart_receiver, chart_jobs, chart_deadlines, chart_hooks):
        complaints += [f"Helm chart: {text}" for text in check()]
    for text in complaints:
        print(text, file=sys.stderr)
    return 1 if complaints else 0


if __name__ == "__main__":
    sys.exit(main())
