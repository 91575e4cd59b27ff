"""Plain pods that stand in for what surrounds the production overlay.

Postgres and Kafka get the Service names, Secrets and pod labels that CloudNativePG and Strimzi would create. Their
roles, databases, users, ACLs and topics are read from the overlay's custom resources.
"""

import json
import secrets
from collections import defaultdict

from cluster import Namespace, find, local_objects, secret
from harness.credentials import Authority
from manifests import Yaml, of_kind, template
from production_rules import EXAMPLE_SECRETS, SERVICES

COLLECTOR = "http://otel-collector.observability.svc:4317"
JWKS_HOST = "jwks.observability.svc"
HOSTS = [*SERVICES, "order-service.brew.svc", "brew-postgres-rw", "brew-kafka-bootstrap", JWKS_HOST]
# The simulated payment provider keeps its ledger in Postgres, where `brewctl verify` reads it.
GATEWAY_ACCESS = "hostssl payment_gateway payment_gateway,brew_tools all scram-sha-256"


def peer(label: str, value: str) -> Yaml:
    return {"podSelector": {"matchLabels": {label: value}}}


def in_namespace(name: str) -> Yaml:
    return {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}}}


def rule(direction: str, other_end: Yaml, port: int) -> Yaml:
    return {direction: [other_end], "ports": [{"port": port}]}


GATEWAY = peer("app.kubernetes.io/name", "payment-gateway")


class StandIns:
    def __init__(self, overlay: list[Yaml]) -> None:
        self.overlay = overlay
        self.authority = Authority(HOSTS)
        self.passwords: dict[str, str] = defaultdict(lambda: secrets.token_hex(16))

    def secrets(self) -> list[Yaml]:
        """The Secrets that docs/operations/kubernetes.md lists."""
        ca = {"ca.crt": self.authority.ca}
        tls = {"tls.crt": self.authority.certificate, "tls.key": self.authority.key, **ca}
        users = [one["metadata"]["name"] for one in of_kind(self.overlay, "KafkaUser")]
        logins = {name: one["stringData"] for name, one in EXAMPLE_SECRETS.items()}
        return [
            *(secret(name, login | {"password": self.passwords[login["username"]]}) for name, login in logins.items()),
            *(secret(user, {"password": self.passwords[user]}) for user in users),
            *(secret(f"{service}-tls", tls) for service in SERVICES),
            *(secret(name, ca) for name in ("brew-cluster-ca-cert", "brew-postgres-ca")),
        ]

    def postgres(self) -> list[Yaml]:
        cluster, objects = find(self.overlay, "Cluster")["spec"], local_objects("brew-postgres")
        find(objects, "Service ")["metadata"]["name"] = "brew-postgres-rw"
        pod = template(find(objects, "StatefulSet"))
        pod["metadata"]["labels"] |= cluster["inheritedMetadata"]["labels"] | {"cnpg.io/cluster": "brew-postgres"}
        *allowed, reject = cluster["postgresql"]["pg_hba"]
        files = {
            "roles.sql": self._roles_sql(cluster["managed"]["roles"]),
            "pg_hba.conf": "\n".join(["local all all trust", *allowed, GATEWAY_ACCESS, reject]),
            "tls.crt": self.authority.certificate,
            "tls.key": self.authority.key,
        }
        folder, container = "/docker-entrypoint-initdb.d", pod["spec"]["containers"][0]
        settings = ["ssl=on", f"ssl_cert_file={folder}/tls.crt", f"ssl_key_file={folder}/tls.key", f"hba_file={folder}/pg_hba.conf"]
        container["args"] += [word for setting in settings for word in ("-c", setting)]
        container["envFrom"] = [{"secretRef": {"name": "postgres-superuser"}}]
        init = {"name": "init", "secret": {"secretName": "postgres-files", "defaultMode": 0o440}}
        pod["spec"]["volumes"] = [init if one["name"] == "init" else one for one in pod["spec"]["volumes"]]
        superuser = {"POSTGRES_USER": "brew", "POSTGRES_PASSWORD": self.passwords["superuser"]}
        return [secret("postgres-files", files), secret("postgres-superuser", superuser), *objects]

    def _roles_sql(self, roles: list[Yaml]) -> str:
        statements = []
        for role in [*roles, {"name": "payment_gateway", "login": True}]:
            name, options = role["name"], [option for option in ("login", "replication") if role.get(option)]
            statements.append(f"create role {name} {' '.join(options)} password '{self.passwords[name]}'")
            statements += [f"grant {group} to {name}" for group in role.get("inRoles", [])]
        for database in of_kind(self.overlay, "Database"):
            statements.append(f"create database {database['spec']['name']} owner {database['spec']['owner']}")
        statements += ["create database payment_gateway owner payment_gateway", "grant payment_gateway to brew_tools"]
        return ";\n".join(statements)

    def kafka(self) -> list[Yaml]:
        objects = local_objects("brew-kafka")
        find(objects, "Service ")["metadata"]["name"] = "brew-kafka-bootstrap"
        pod = template(find(objects, "StatefulSet"))
        pod["metadata"]["labels"]["strimzi.io/cluster"] = "brew"
        container = pod["spec"]["containers"][0]
        scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
        settings = {one["name"]: one["value"] for one in container["env"]} | {
            "KAFKA_LISTENERS": "CLIENT://:9092,INSIDE://localhost:9091,CONTROLLER://localhost:9093",
            "KAFKA_ADVERTISED_LISTENERS": "CLIENT://brew-kafka-bootstrap:9092,INSIDE://localhost:9091",
            "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CLIENT:SASL_SSL,INSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "KAFKA_SASL_ENABLED_MECHANISMS": "SCRAM-SHA-512",
            "KAFKA_LISTENER_NAME_CLIENT_SCRAM___SHA___512_SASL_JAAS_CONFIG": scram,
            "KAFKA_SSL_KEYSTORE_TYPE": "PEM",
            "KAFKA_SSL_KEYSTORE_LOCATION": "/etc/keystore/keystore.pem",
            "KAFKA_AUTHORIZER_CLASS_NAME": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "KAFKA_SUPER_USERS": "User:ANONYMOUS",
        }
        container["env"] = [{"name": name, "value": value} for name, value in settings.items()]
        for probe in ("startupProbe", "readinessProbe"):
            command = container[probe]["exec"]["command"]
            command[-1] = command[-1].replace("9092", "9091")
        del container["livenessProbe"]
        # Kafka's command-line tools run in this container too.
        container["resources"]["limits"]["memory"] = "1536Mi"
        container["volumeMounts"].append({"name": "keystore", "mountPath": "/etc/keystore"})
        pod["spec"]["volumes"].append({"name": "keystore", "secret": {"secretName": "kafka-keystore"}})
        return [secret("kafka-keystore", {"keystore.pem": self.authority.key + self.authority.certificate}), *objects]

    def create_kafka_resources(self, brew: Namespace) -> None:
        """Does the work of Strimzi's Topic Operator and User Operator."""

        def tool(name: str, *arguments: str) -> None:
            brew.execute("brew-kafka-0", f"/opt/kafka/bin/kafka-{name}.sh", "--bootstrap-server=localhost:9091", *arguments)

        for topic in of_kind(self.overlay, "KafkaTopic"):
            spec = topic["spec"]
            configs = [f"--config={key}={value}" for key, value in (spec["config"] | {"min.insync.replicas": 1}).items()]
            name = spec.get("topicName", topic["metadata"]["name"])
            tool("topics", "--create", f"--topic={name}", f"--partitions={spec['partitions']}", *configs)
        for user in of_kind(self.overlay, "KafkaUser"):
            # Each call starts a JVM, so one call covers all resources with the same operations.
            name, resources = user["metadata"]["name"], defaultdict(list)
            for acl in user["spec"]["authorization"]["acls"]:
                resource = acl["resource"]
                pattern = resource.get("patternType", "literal").replace("prefix", "prefixed")
                options = (f"--resource-pattern-type={pattern}", *(f"--operation={one}" for one in acl["operations"]))
                option = f"--{resource['type'].replace('Id', '-id')}"
                resources[options].append(f"{option}={resource['name']}" if "name" in resource else option)
            for options, names in resources.items():
                tool("acls", "--add", f"--allow-principal=User:{name}", *options, *names)
            login = f"--add-config=SCRAM-SHA-512=[password={self.passwords[name]}]"
            tool("configs", "--alter", "--entity-type=users", f"--entity-name={name}", login)

    def payment_provider(self) -> list[Yaml]:
        objects = local_objects("payment-gateway", "migrations")
        objects = [one for one in objects if "gateway" in one["metadata"]["name"]]
        for workload in of_kind(objects, "Job", "Deployment"):
            pod = template(workload)["spec"]
            for variable in (one for each in pod.get("initContainers", []) + pod["containers"] for one in each["env"]):
                if variable["name"] == "BREW__DATABASE__URL":
                    variable["valueFrom"]["secretKeyRef"]["name"] = "payment-gateway-database"
                elif variable["name"] == "OTEL_EXPORTER_OTLP_ENDPOINT":
                    variable.pop("valueFrom", None)
                    variable["value"] = COLLECTOR
        url = f"postgres://payment_gateway:{self.passwords['payment_gateway']}@brew-postgres-rw/payment_gateway?sslmode=require"
        postgres = peer("brew/part", "postgres")
        policies = {
            "provider": GATEWAY | {
                "policyTypes": ["Ingress", "Egress"],
                "ingress": [rule("from", peer("app.kubernetes.io/name", "payment-service"), 8080)],
                "egress": [rule("to", postgres, 5432), rule("to", in_namespace("observability"), 4317)],
            },
            "provider-ledger": postgres | {"policyTypes": ["Ingress"], "ingress": [rule("from", GATEWAY, 5432)]},
        }
        policy = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy"}
        objects += [policy | {"metadata": {"name": name}, "spec": spec} for name, spec in policies.items()]
        return [secret("payment-gateway-database", {"uri": url}), *objects]

    def collector_and_identity_provider(self) -> list[Yaml]:
        """Jaeger, and an HTTPS server for the signing keys. The Postgres image is used because it contains openssl."""
        objects = local_objects("jaeger")
        find(objects, "Service ")["metadata"]["name"] = "otel-collector"
        files = {"jwks.json": json.dumps({"keys": [self.authority.jwk]}), "tls.pem": self.authority.key + self.authority.certificate}
        server = ["openssl", "s_server", "-accept", "443", "-cert", "tls.pem", "-WWW"]
        service = {"selector": {"app": "jwks"}, "ports": [{"port": 443}]}
        objects.append({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "jwks"}, "spec": service})
        return objects + _pod_with_files("jwks", {"image": "postgres:17-bookworm", "command": server}, files)

    def customer(self) -> list[Yaml]:
        """A pod that calls order-service from outside its namespace."""
        settings = {
            "BREW_ORDER_SERVICE": "https://order-service.brew.svc:50051",
            "BREW_CA": "ca.crt",
            "OTEL_EXPORTER_OTLP_ENDPOINT": COLLECTOR,
            "JAEGER_URL": COLLECTOR.replace("4317", "16686"),
        }
        env = [{"name": name, "value": value} for name, value in settings.items()]
        return _pod_with_files("customer", {"image": "brew/brew:dev", "args": ["wait"], "env": env}, {"ca.crt": self.authority.ca})


def _pod_with_files(name: str, container: Yaml, files: dict[str, str]) -> list[Yaml]:
    """A Deployment of one container, whose working directory contains `files`."""
    container |= {"name": name, "workingDir": "/files", "volumeMounts": [{"name": "files", "mountPath": "/files"}]}
    volume = {"name": "files", "secret": {"secretName": name}}
    pod = {"containers": [container], "volumes": [volume], "terminationGracePeriodSeconds": 1}
    spec = {"selector": {"matchLabels": {"app": name}}, "template": {"metadata": {"labels": {"app": name}}, "spec": pod}}
    return [secret(name, files), {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}]
