"""Runs docs/outbox/production.md from its Markdown, first with mistakes and then as printed: `make k8s-guide`."""

import os
import secrets
import shlex
import shutil
from pathlib import Path
from tempfile import TemporaryDirectory

from cluster import SCRIPT, Namespace, load_images, say, wait_for
from harness.installation import empty_folder
from harness.markdown import ROOT, has_lines, steps
from harness.terminal import Terminal
from helm_test import start_servers
from manifests import Yaml, kubectl

PAGE = "docs/outbox/production.md"
INSTALL, READ_LOGS = (step.script for step in steps(PAGE, "Install Brew"))
[CHECK] = steps(PAGE, "Follow one event")
BREWCTL = "kubectl exec deployment/app-console -- brewctl"


def write_tools(folder: Path, namespace: Namespace) -> Path:
    """Points the page's tools at the namespace. Brew's images are the brew/*:dev ones, and a push loads an image."""
    scope = f"--namespace={namespace.name}"
    cluster = f"{shlex.join(kubectl())} {scope}"
    tools = {
        "kubectl": f'exec {cluster} "$@"',
        "helm": f'exec {os.environ.get("HELM", "helm")} {scope} "$@"',
        "psql": f'exec {cluster} exec --stdin brew-postgres-0 -- psql "$@"',
        "docker": f"""case "$1 $2" in
            "build --target") exec docker tag "brew/$3:dev" "$5" ;;
            push*) bash {shlex.quote(SCRIPT)} load "$2" && docker rmi --no-prune "$2" ;;
            *) exec docker "$@" ;;
        esac""",
    }

    folder.mkdir()
    for name, script in tools.items():
        (folder / name).write_text(f"#!/bin/sh\nPATH={shlex.quote(os.environ['PATH'])}\n{script}\n")
        (folder / name).chmod(0o755)
    return folder


def create_database(namespace: Namespace) -> dict[str, str]:
    """Returns the page's variables. As on a hosted service, the administrator is not a superuser."""
    password = secrets.token_hex(16)
    sql = f"create role admin login createrole password '{password}'; create database app owner admin"
    namespace.execute("brew-postgres-0", "psql", "--username=brew", "postgres", stdin=sql)
    return {
        "REGISTRY": "registry.test/brew",
        "VERSION": "1",
        "KAFKA_BROKERS": "brew-kafka:9092,brew-kafka:9092",
        # This Postgres has no TLS, so the pods only mount the CA's Secret.
        "DATABASE_CA": os.devnull,
        "DATABASE": "brew-postgres:5432/app?sslmode=disable",
        "ADMIN_URL": f"postgres://admin:{password}@127.0.0.1/app",
    }


def monitoring_kind(kind: str) -> Yaml:
    """Stands in for a definition of the Prometheus Operator."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{kind.lower()}s.monitoring.coreos.com"},
        "spec": {
            "group": "monitoring.coreos.com",
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": f"{kind.lower()}s"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }


def follow(terminal: Terminal, *headings: str) -> None:
    for heading in headings:
        say(heading)
        for step in steps(PAGE, heading):
            output = terminal.run(step.script)
            assert has_lines(output, step.expected), output


def install(terminal: Terminal, options: str = "") -> None:
    """Also waits for the replaced pods, which could still deliver an event with the old settings."""
    terminal.run(f"{INSTALL.strip()} {options}")

    # kubectl shows a deleted pod as Completed, not as Terminating, once its containers have exited.
    deletions = "kubectl get pods -o jsonpath={..deletionTimestamp}"
    wait_for("the old pods to end", lambda: not terminal.run(deletions).strip())


def expect_cause(output: str, cause: str) -> None:
    assert cause in output, output
    say(f"the failing step names its cause: {cause}")


def try_wrong_topic(terminal: Terminal) -> None:
    install(terminal, "--set 'topics.create={rating},receivers.app.topics={rating}'")
    follow(terminal, "Deploy the application")
    expect_cause(terminal.run(CHECK.script, status=1), "has not reached the topic ratings")

    install(terminal, "--set 'receivers.app.topics={rating}'")
    expect_cause(terminal.run(CHECK.script, status=1), "no consumer app is known to read the topic ratings")


def try_wrong_token(terminal: Terminal) -> None:
    terminal.run("kubectl create secret generic wrong --from-literal=token=mistaken")
    setting = "receivers.app.env.BREW__HANDLER__TOKEN_FILE=/etc/brew/wrong/token"
    install(terminal, f"--set 'receivers.app.secrets={{wrong}},{setting}'")
    expect_cause(terminal.run(CHECK.script, status=1), "401 Unauthorized: wrong token")


def try_wrong_schema(terminal: Terminal) -> None:
    """The database has Brew in its schema, and a new release's URL lacks that schema."""
    terminal.run('helm uninstall app --wait; kubectl create secret generic plain --from-literal=url="$('
                 """kubectl get secret brew-owner -o jsonpath={.data.url} | base64 -d | sed 's/&schema=brew//')" """)
    terminal.run(f"{INSTALL.strip()} --set sources.app.migrationSecret=plain", status=1)
    expect_cause(terminal.run(READ_LOGS), "already has an outbox (schema: brew)")


def upgrade(terminal: Terminal, namespace: Namespace) -> None:
    for definition in map(monitoring_kind, ["PodMonitor", "PrometheusRule"]):
        name = f"crd/{definition['metadata']['name']}"
        if not namespace.kubectl("get", name, "--ignore-not-found"):
            namespace.apply([definition])
            terminal.callback(namespace.kubectl, "delete", name)

    terminal.run("export VERSION=2")
    follow(terminal, "Push the images", "Add the alerts")
    install(terminal)
    assert "OutboxDoesNotFlow" in terminal.run("kubectl get prometheusrules --selector=release=prometheus -o yaml")
    assert "outbox-publisher:1" not in terminal.run("kubectl get pods -o jsonpath={..spec..image}")


def run_page(terminal: Terminal, namespace: Namespace) -> None:
    follow(terminal, "Push the images", "Create the roles and the tokens")
    try_wrong_topic(terminal)
    try_wrong_token(terminal)
    try_wrong_schema(terminal)

    follow(terminal, "Install Brew", "Deploy the application")
    terminal.run(f"{BREWCTL} outbox redrive --all; {BREWCTL} inbox redrive --all; {BREWCTL} outbox wait")
    follow(terminal, "Follow one event")
    upgrade(terminal, namespace)
    follow(terminal, "Follow one event")

    # The three ratings of the failed checks have arrived too.
    counts = "select count(*), count(distinct customer) from public.points"
    assert namespace.execute("brew-postgres-0", "psql", "--username=brew", "app", "-Atc", counts) == "5|5\n"
    say("PASS: each of five ratings was applied once")


def main() -> None:
    load_images("postgres:17-bookworm", "apache/kafka:4.1.0")
    with Namespace("brew-guide") as namespace, TemporaryDirectory() as folder:
        namespace.kubectl("label", "namespace", namespace.name, "pod-security.kubernetes.io/enforce=restricted")
        start_servers(namespace)

        clone = Path(folder, "clone")
        shutil.copytree(ROOT, clone, ignore=shutil.ignore_patterns("target", ".*"))
        tools = write_tools(Path(folder, "bin"), namespace)
        with Terminal(clone, tools, empty_folder(ROOT / "target/guide-logs")) as terminal:
            terminal.environment |= create_database(namespace)
            run_page(terminal, namespace)


if __name__ == "__main__":
    main()
