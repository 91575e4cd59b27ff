"""The rules that check.py applies to the production overlay only."""

import os
import pathlib
import re
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from urllib.parse import parse_qsl, urlsplit

import yaml
from manifests import ROOT, Fault, Rule, Yaml, is_in, name_of, of_kind, pods, render

SERVICES = ("order-service", "inventory-service", "payment-service")
KAFKA_USERS = {name: name for name in (*SERVICES, "outbox-publisher")} | {"topics": "brew-topics", "brew-tools": "brew-operator"}
# The first Strimzi release that supports each Kafka version.
STRIMZI_FOR_KAFKA = {"4.3.1": "1.2"}
RUNTIME_IMAGE = "gcr.io/distroless/cc-debian13:nonroot"
COMPONENTS = ROOT / "k8s" / "components"
EXAMPLE_SECRETS = {
    one["metadata"]["name"]: one for one in yaml.safe_load_all((COMPONENTS / "cloudnative-pg" / "secrets.example.yaml").read_text())
}


@dataclass
class Container:
    """A container with its variables and mounts resolved. A Secret's value is written as `name/key`."""

    workload: str
    labels: Yaml
    spec: Yaml
    variables: dict[str, str]
    secret_variables: dict[str, str]
    secret_files: dict[str, str]

    def file_in(self, variable: str) -> str:
        """The Secret value that is mounted at the path in `variable`, or an empty string."""
        return self.secret_files.get(self.variables.get(variable, ""), "")


def secret_files(pod: Yaml, container: Yaml) -> dict[str, str]:
    sources = {volume["name"]: volume.get("projected", {}).get("sources", []) for volume in pod.get("volumes", [])}
    return {
        f"{mount['mountPath']}/{item['path']}": f"{source['secret']['name']}/{item['key']}"
        for mount in container.get("volumeMounts", [])
        for source in sources.get(mount["name"], [])
        for item in source["secret"]["items"]
    }


def containers(objects: list[Yaml], key: str = "containers") -> Iterator[Container]:
    config_maps = {one["metadata"]["name"]: one["data"] for one in of_kind(objects, "ConfigMap")}
    for _, labels, pod in pods(objects):
        for spec in pod.get(key, []):
            variables: dict[str, str] = {}
            secrets = {}
            for source in spec.get("envFrom", []):
                variables |= config_maps[source["configMapRef"]["name"]]
            for variable in spec.get("env", []):
                variables[variable["name"]] = variable.get("value", "")
                if secret := variable.get("valueFrom", {}).get("secretKeyRef"):
                    secrets[variable["name"]] = f"{secret['name']}/{secret['key']}"
            yield Container(labels["app.kubernetes.io/name"], labels, spec, variables, secrets, secret_files(pod, spec))


def allows_egress(objects: list[Yaml], labels: Yaml, port: int) -> bool:
    policies = [one["spec"] for one in of_kind(objects, "NetworkPolicy") if is_in(one["spec"]["podSelector"], labels)]
    return any(allowed["port"] == port for policy in policies for rule in policy.get("egress", []) for allowed in rule["ports"])


def grpc_services(objects: list[Yaml]) -> Iterator[str]:
    for one in containers(objects):
        if one.workload not in SERVICES:
            continue
        for setting in ("BREW__AUTH__JWKS", "BREW__AUTH__ISSUER", "BREW__AUTH__AUDIENCE", "BREW__AUTH__OPERATOR_CLAIM"):
            if not one.variables.get(setting):
                yield f"{one.workload}: {setting} is not set"
        if not (one.file_in("BREW__TLS__CERT_FILE") and one.file_in("BREW__TLS__KEY_FILE")):
            yield f"{one.workload}: the gRPC certificate or key is not mounted"
        jwks = urlsplit(one.variables.get("BREW__AUTH__JWKS", ""))
        if jwks.scheme and not allows_egress(objects, one.labels, jwks.port or 443):
            yield f"{one.workload}: no network policy allows egress to the JWKS URL"


def tools(objects: list[Yaml]) -> Iterator[str]:
    for one in containers(objects):
        if one.workload != "brew-tools":
            continue
        schemes = {urlsplit(one.variables[name]).scheme for name in ("BREW_ORDER_SERVICE", "BREW_INVENTORY_SERVICE")}
        if schemes != {"https"} or not one.file_in("BREW_CA"):
            yield "brew-tools: needs https:// service URLs and a mounted BREW_CA"
        if not any(mount["mountPath"] == "/tmp" for mount in one.spec["volumeMounts"]):
            yield "brew-tools: `brew verify` needs a volume at /tmp"


def kafka_cluster(objects: list[Yaml]) -> Iterator[str]:
    for one in of_kind(objects, "Kafka"):
        kafka = one["spec"]["kafka"]
        for listener in kafka["listeners"]:
            if not listener["tls"] or listener.get("authentication") != {"type": "scram-sha-512"}:
                yield f"Kafka listener {listener['name']}: must require SCRAM over TLS"
        if "authorization" not in kafka or "userOperator" not in one["spec"]["entityOperator"]:
            yield "Kafka: ACLs need `authorization` and the User Operator"
        if "rack" in kafka:
            yield "Kafka: the template must not set `rack`, which leaves brokers Pending on nodes without zone labels"
        if f"Strimzi {STRIMZI_FOR_KAFKA.get(kafka['version'])}" not in (ROOT / "docs/operations/kubernetes.md").read_text():
            yield f"Kafka {kafka['version']}: name its Strimzi release in STRIMZI_FOR_KAFKA and docs/operations/kubernetes.md"
        defined = {user["metadata"]["name"] for user in of_kind(objects, "KafkaUser")}
        used = {KAFKA_USERS[client.workload] for client in containers(objects) if client.workload in KAFKA_USERS}
        for name in sorted(defined ^ used):
            yield f"KafkaUser {name}: is {'missing' if name in used else 'unused'}"


def kafka_logins(objects: list[Yaml]) -> Iterator[str]:
    prefix = "BREW__KAFKA__CLIENT__"
    for one in containers(objects):
        user = KAFKA_USERS.get(one.workload)
        if not user:
            continue
        for setting, wanted in {"SECURITY_PROTOCOL": "SASL_SSL", "SASL_MECHANISM": "SCRAM-SHA-512", "SASL_USERNAME": user}.items():
            if one.variables.get(prefix + setting) != wanted:
                yield f"{one.workload}: {prefix}{setting} must be {wanted}"
        if one.file_in(prefix + "SASL_PASSWORD__FILE") != f"{user}/password" or not one.file_in(prefix + "SSL_CA_LOCATION"):
            yield f"{one.workload}: the password of {user} or Kafka's CA certificate is not mounted"


def external_kafka() -> Iterator[str]:
    """Checks the logins without the Strimzi component, because only then does the topics Job exist."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = pathlib.Path(temporary).resolve()
        k8s = os.path.relpath(ROOT / "k8s", folder)
        overlay = {"resources": [f"{k8s}/base"], "components": [f"{k8s}/components/kafka-login"]}
        (folder / "kustomization.yaml").write_text(yaml.safe_dump(overlay))
        yield from kafka_logins(render(str(folder)))


def postgres_cluster(objects: list[Yaml]) -> Iterator[str]:
    for one in of_kind(objects, "Cluster"):
        postgres = one["spec"]["postgresql"]
        if not one["spec"].get("replicationSlots", {}).get("highAvailability", {}).get("synchronizeLogicalDecoding"):
            yield "Postgres: without synchronizeLogicalDecoding, a switchover loses the CDC slots"
        for setting in ("hot_standby_feedback", "sync_replication_slots"):
            if postgres["parameters"].get(setting) != "on":
                yield f"Postgres: slot synchronization needs {setting}"
        if one["spec"].get("primaryUpdateMethod") != "switchover" or one["spec"].get("smartShutdownTimeout", 180) > 10:
            yield "Postgres: an update needs primaryUpdateMethod: switchover, and a smartShutdownTimeout of at most 10"
        *allowed, last = postgres.get("pg_hba", [""])
        if last != "host all all all reject" or any(not line.startswith("hostssl ") or "all" in line.split()[1:3] for line in allowed):
            yield "Postgres: pg_hba must allow only named roles and databases over TLS, and reject the rest"


def postgres_roles(objects: list[Yaml]) -> Iterator[str]:
    for one in of_kind(objects, "Database"):
        if one["spec"]["owner"] != one["spec"]["name"] + "_owner":
            yield f"{name_of(one)}: must belong to its owner role"
    databases = {one["spec"]["name"] for one in of_kind(objects, "Database")}
    outboxes = {f"{name}_outbox" for name in databases}
    memberships = {f"{name}_owner": {f"{name}_outbox"} for name in databases}
    memberships |= {"outbox_publisher": outboxes, "brew_tools": databases | outboxes}
    for role in (role for one in of_kind(objects, "Cluster") for role in one["spec"]["managed"]["roles"]):
        wanted = memberships.get(role["name"], set())
        if set(role.get("inRoles", [])) != wanted:
            yield f"role {role['name']}: must be a member of exactly {sorted(wanted)}"
        if role.get("login"):
            secret = EXAMPLE_SECRETS.get(role["passwordSecret"]["name"])
            if not secret or secret["stringData"]["username"] != role["name"] or "cnpg.io/reload" not in secret["metadata"]["labels"]:
                yield f"role {role['name']}: secrets.example.yaml needs its Secret, labelled cnpg.io/reload"


def postgres_logins(objects: list[Yaml]) -> Iterator[str]:
    for one in [*containers(objects, "initContainers"), *containers(objects)]:
        for name in one.secret_variables:
            if name.startswith("BREW__"):
                yield f"{one.workload}: {name} must come from a file"
        sources = [one.file_in(name) for name in one.variables if name.endswith("__URL__FILE")]
        for source in [*sources, *one.secret_variables.values()]:
            secret, _, key = source.partition("/")
            if url := EXAMPLE_SECRETS.get(secret, {}).get("stringData", {}).get(key):
                yield from postgres_url(one, url)
            else:
                yield f"{one.workload}: a database URL is not mounted, or is not in secrets.example.yaml"


def postgres_url(one: Container, text: str) -> Iterator[str]:
    url = urlsplit(text)
    database, options = url.path[1:], dict(parse_qsl(url.query))
    if options.get("sslmode") != "verify-full" or options.get("sslrootcert") not in one.secret_files:
        yield f"{one.workload}: the URL of {database} needs sslmode=verify-full and a mounted sslrootcert"
    if url.password or not one.secret_files.get(options.get("password_file", ""), "").endswith("/password"):
        yield f"{one.workload}: the URL of {database} needs a mounted password_file instead of a password"
    role = one.workload.replace("-", "_")
    if one.workload == "migrations":
        role = f"{database}_owner"
        if one.spec["args"] != ["migrate", f"--service-role={database}", f"--outbox-role={database}_outbox"]:
            yield f"{one.spec['name']}: must name the service role and the outbox role of {database}"
    if url.username != role:
        yield f"{one.workload}: must log in to {database} as {role}"
    if role == "outbox_publisher" and options.get("options") != f"-crole={database}_outbox":
        yield f"{one.workload}: must set the role {database}_outbox"


def monitoring(objects: list[Yaml]) -> Iterator[str]:
    for one in of_kind(objects, "PodMonitor", "PrometheusRule"):
        if "release" not in one["metadata"]["labels"]:
            yield f"{name_of(one)}: kube-prometheus-stack needs the label `release`"


def jobs(objects: list[Yaml]) -> Iterator[str]:
    for one in of_kind(objects, "Job"):
        if "activeDeadlineSeconds" in one["spec"] or one["spec"].get("backoffLimit", 6) < 1000:
            yield f"{name_of(one)}: must keep retrying while the operators create Postgres and Kafka"


def marks() -> Iterator[str]:
    """Checks that each name of another namespace, and each example address, closely follows a YOURS comment."""
    foreign = re.compile(r"metadata\.name: (?!kube-system)|\.svc\b|example\.com")
    for file in [*COMPONENTS.rglob("*.yaml"), *(ROOT / "k8s/overlays/production").glob("*.yaml")]:
        lines = file.read_text().splitlines()
        for number, line in enumerate(lines):
            if foreign.search(line) and "newName" not in line and "YOURS" not in "".join(lines[max(0, number - 4) : number]):
                yield f"{file.relative_to(ROOT)}:{number + 1}: needs a YOURS comment"


def checklist() -> Iterator[str]:
    """Checks that the manual installs Strimzi in a way that works, and names versions that are still supported."""
    manual = (ROOT / "docs/operations/kubernetes.md").read_text()
    for text in ("--namespace strimzi", "watchNamespaces={brew}", "CloudNativePG 1.30"):
        if text not in manual:
            yield f"docs/operations/kubernetes.md: lacks `{text}`"
    for name in ("Dockerfile", "docker-compose.yml"):
        if RUNTIME_IMAGE not in (ROOT / name).read_text():
            yield f"{name}: the default base image must be {RUNTIME_IMAGE}"


RULES: list[Rule] = [grpc_services, tools, kafka_cluster, kafka_logins, postgres_cluster, postgres_roles, postgres_logins, monitoring, jobs]

POD = ("spec", "template", "spec")
# The rules must find each of these in the production overlay.
FAULTS: list[Fault] = [
    ("ConfigMap grpc-security", ("data", "BREW__AUTH__JWKS"), ""),
    ("ConfigMap grpc-security", ("data", "BREW__TLS__KEY_FILE"), "/etc/tls.key"),
    ("ConfigMap grpc-security", ("data", "BREW__AUTH__OPERATOR_CLAIM"), ""),
    ("Cluster brew-postgres", ("spec", "primaryUpdateMethod"), None),
    ("Cluster brew-postgres", ("spec", "smartShutdownTimeout"), None),
    ("Job migrate-orders", ("spec", "activeDeadlineSeconds"), 600),
    ("Job migrate-orders", (*POD, "volumes", 0, "projected", "sources", 1, "secret", "items", -1), None),
    ("NetworkPolicy to-jwks", ("spec", "egress"), None),
    ("Deployment brew-tools", (*POD, "containers", 0, "envFrom"), None),
    ("Deployment brew-tools", (*POD, "containers", 0, "volumeMounts", -1), None),
    ("Kafka brew", ("spec", "kafka", "listeners", 0, "tls"), False),
    ("Kafka brew", ("spec", "kafka", "authorization"), None),
    ("Kafka brew", ("spec", "kafka", "version"), "9.0.0"),
    ("Kafka brew", ("spec", "kafka", "rack"), {"topologyKey": "topology.kubernetes.io/zone"}),
    ("KafkaUser order-service", ("metadata", "name"), "orders"),
    ("Cluster brew-postgres", ("spec", "replicationSlots"), None),
    ("Cluster brew-postgres", ("spec", "postgresql", "pg_hba", -1), None),
    ("Cluster brew-postgres", ("spec", "managed", "roles", 0, "inRoles"), ["order_service"]),
    ("Database order-service", ("spec", "owner"), "order_service"),
    ("Job migrate-orders", (*POD, "containers", 0, "args"), ["migrate"]),
    ("Job migrate-orders", (*POD, "volumes", 0, "projected", "sources", 1, "secret", "name"), "order-service-database"),
    ("Deployment outbox-publisher", (*POD, "initContainers", 0, "volumeMounts"), None),
    ("PrometheusRule brew", ("metadata", "labels", "release"), None),
]
