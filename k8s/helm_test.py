"""Installs the Helm chart, upgrades it from one replica to four under load, and rolls it back: `make k8s-helm`."""

import json
import os
import secrets
import shlex
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from cluster import (
    TIMEOUT_SECONDS,
    Namespace,
    find,
    load_images,
    local_objects,
    run,
    say,
    secret,
    wait_for,
)
from manifests import CHART, template

TOPIC = "ratings"
EVENTS_PER_SECOND = 200
WRITER = f"""
\\set aggregate random(1, 50)
select brew.outbox_append('order-' || :aggregate, '{TOPIC}', jsonb_build_object('at', clock_timestamp()));
"""
VALUES = {
    "image.registry": "brew",
    "image.tag": "dev",
    "resources.requests.cpu": "10m",
    "kafka.brokers": "brew-kafka:9092",
    "sources.ratings.secret": "ratings-database",
    "console.enabled": "true",
    "console.tokenSecret": "console",
    "replicas": "1",
}


class Release:
    def __init__(self, namespace: Namespace) -> None:
        self.namespace = namespace

    def helm(self, *arguments: str) -> None:
        say(f"helm {arguments[0]}")
        helm = shlex.split(os.environ.get("HELM", "helm"))
        run(*helm, *arguments, f"--namespace={self.namespace.name}", "--wait", f"--timeout={TIMEOUT_SECONDS}s")

    def brewctl(self, *arguments: str) -> str:
        config = "--config=/etc/brew-settings/publisher.toml"
        return self.namespace.execute("deployment/ratings-console", "brewctl", *arguments, config)

    def count(self, rows: str) -> int:
        sql = f"select count(*) from brew.{rows}"
        return int(self.namespace.execute("brew-postgres-0", "psql", "--username=brew", "postgres", "-Atc", sql))

    def write_until(self, stop: Event) -> None:
        pgbench = ["pgbench", "--username=brew", "--no-vacuum", "--client=4", "--time=5", "--file=-", "postgres"]
        while not stop.is_set():
            self.namespace.execute("brew-postgres-0", *pgbench, f"--rate={EVENTS_PER_SECOND}", stdin=WRITER)

    def wait_for_publishers(self, replicas: int) -> None:
        """Waits until exactly `replicas` publishers run, and they have published ten more seconds of events."""
        pods = ["get", "pods", "--selector=app.kubernetes.io/component=publisher", "--output=name"]
        wait_for(f"{replicas} pods", lambda: len(self.namespace.kubectl(*pods).split()) == replicas)
        wanted = self.count("outbox") + 10 * EVENTS_PER_SECOND
        wait_for("more published rows", lambda: self.count("outbox where published_at is not null") >= wanted)
        say(f"{replicas} replica(s) are publishing")


def start_servers(namespace: Namespace) -> None:
    password, servers = secrets.token_hex(16), local_objects("brew-postgres", "brew-kafka")
    postgres = template(find(servers, "StatefulSet brew-postgres"))["spec"]
    postgres["containers"][0]["envFrom"] = [{"secretRef": {"name": "brew-postgres"}}]
    # Leave out the shop's databases and roles.
    postgres["volumes"] = [{"name": "init", "emptyDir": {}} if one["name"] == "init" else one for one in postgres["volumes"]]
    logins = [
        secret("brew-postgres", {"POSTGRES_USER": "brew", "POSTGRES_PASSWORD": password}),
        secret("console", {"token": secrets.token_hex(16)}),
        secret(
            "ratings-database",
            {
                "url": "postgres://brew@brew-postgres/postgres?schema=brew&password_file=/etc/brew/ratings-database/password",
                "password": password,
            },
        ),
    ]
    namespace.apply(logins + servers)
    namespace.wait_until_ready(servers)


def main() -> None:
    load_images("brew/outbox-publisher:dev", "brew/brew:dev", "postgres:17-bookworm", "apache/kafka:4.1.0")
    with Namespace("brew-helm") as namespace, ThreadPoolExecutor() as threads:
        namespace.kubectl("label", "namespace", namespace.name, "pod-security.kubernetes.io/enforce=restricted")
        start_servers(namespace)
        release, stop = Release(namespace), Event()
        release.helm("install", "ratings", str(CHART), *(f"--set={name}={value}" for name, value in VALUES.items()))
        release.brewctl("topics", f"--topic={TOPIC}")
        namespace.execute("deployment/ratings-publisher", "outbox-publisher", "doctor")

        writing = threads.submit(release.write_until, stop)
        try:
            release.wait_for_publishers(1)
            # The new setting makes the upgrade and the rollback replace every pod.
            changes = ["--reuse-values", "--set=replicas=4", "--set=env.BREW__RELAY__MAX_SHARDS=16"]
            release.helm("upgrade", "ratings", str(CHART), *changes)
            release.wait_for_publishers(4)
            release.helm("rollback", "ratings")
            release.wait_for_publishers(1)
        finally:
            stop.set()
        writing.result()

        wait_for("the outbox to drain", lambda: release.count("outbox where published_at is null") == 0)
        report, rows = json.loads(release.brewctl("outbox", "verify", "--json")), release.count("outbox")
        found = {name: report[name] for name in ("verified", "missing", "not_checked", "inversions")}
        assert found == {"verified": rows, "missing": 0, "not_checked": 0, "inversions": 0}, found
        say(f"PASS: {found}")


if __name__ == "__main__":
    main()
