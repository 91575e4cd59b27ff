"""Brew with the production page's roles, beside a Kafka that checks ACLs."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from threading import Event, RLock
from typing import Any

import psycopg
from confluent_kafka.admin import AclBinding, AclBindingFilter  # type: ignore[attr-defined]  # It lacks __all__.
from test_procedures import INSTALL, ROLES, Site

from harness.installation import PROGRAMS, until
from harness.kafka_cluster import KafkaCluster
from harness.kafka_users import acl_fields, create_login
from harness.network import HOST
from harness.postgres_server import postgres_program
from harness.processes import Command, Process, Supervisor


@dataclass(frozen=True)
class Right:
    """An ACL, in the words of users.yaml."""

    operation: str
    kind: str
    name: str = ""

    def rule(self, user: str) -> tuple[Any, ...]:
        return acl_fields(user, {"resource": {"type": self.kind, "name": self.name}}, self.operation)


class Deployment(ExitStack):
    """Runs each program with its own logins. The site's terminal has the operator's."""

    def __init__(self, site: Site, kafka: KafkaCluster) -> None:
        super().__init__()
        self.site = site
        self.kafka = kafka
        self.admin = kafka.brokers[0].admin()
        self.supervisor = self.enter_context(closing(Supervisor(site.terminal.logs)))

        site.create_roles(ROLES)
        self.secrets = Path(site.run("pwd").strip(), "secrets")
        site.run(INSTALL.partition("brewctl topics")[0])
        self.export_kafka_login("brew-operator")
        site.run('export DATABASE_URL="$OPERATOR_URL"')

    def kafka_settings(self, user: str) -> dict[str, str]:
        login = self.kafka.login(user)
        settings = {f"BREW__KAFKA__CLIENT__{name.upper().replace('.', '_')}": login[name] for name in login}
        # Without SSL_CERT_FILE, each new Kafka client would parse all of the system's certificates.
        return settings | {"KAFKA_BROKERS": self.kafka.bootstrap, "SSL_CERT_FILE": login["ssl.ca.location"]}

    def export_kafka_login(self, user: str) -> None:
        self.site.run("\n".join(f"export {name}={text}" for name, text in self.kafka_settings(user).items()))

    def create_user(self, user: str, *rights: Right) -> None:
        """Creates the login first, so a broker that reports the ACLs also accepts the login."""
        create_login(self.admin, user, self.kafka.credentials.passwords[user])
        self.allow(user, *rights)

    def allow(self, user: str, *rights: Right) -> None:
        for created in self.admin.create_acls([AclBinding(*right.rule(user)) for right in rights]).values():
            created.result()
        until("the ACLs", lambda: all(self._has(user, right) for right in rights))

    def revoke(self, user: str, *rights: Right) -> None:
        for deleted in self.admin.delete_acls([AclBindingFilter(*right.rule(user)) for right in rights]).values():
            deleted.result()
        until("the ACLs to go", lambda: not any(self._has(user, right) for right in rights))

    def _has(self, user: str, right: Right) -> bool:
        return bool(self.admin.describe_acls(AclBindingFilter(*right.rule(user))).result())

    def create_topic(self, topic: str, *consumers: str) -> None:
        """Also creates the consumers' dead letter topics."""
        arguments = ["topics", f"--topic={topic}", *(f"--consumer={name}" for name in consumers)]
        self.supervisor.run("topics", Command([PROGRAMS / "brew", *arguments], self.kafka_settings("brew-topics")))

    def secret(self, name: str) -> str:
        return (self.secrets / name).read_text()

    def url(self, secret: str, database: str) -> str:
        return self.secret(secret).replace("/app?", f"/{database}?")

    def create_database(self, database: str, options: str) -> None:
        """Installs an inbox as the production page does, with further `options` of `migrate`."""
        self.site.as_provider(f"create database {database} owner admin", "postgres")
        self.site.as_provider(f"grant create on database {database} to brew_owner", database)
        self.site.as_provider("grant create on schema public to app", database)

        roles = "--app-role app --receiver-role brew_receiver --operator-role brew_operator"
        arguments = f"migrate --url {self.url('brew-owner', database)} --inbox {roles} {options}".split()
        self.supervisor.run("migrate", Command([PROGRAMS / "brew", *arguments]))

    def start(self, line: str, user: str, **settings: str) -> Process:
        program, *arguments = line.split()
        environment = self.kafka_settings(user) | {"BREW__ADMIN__ADDRESS": f"{HOST}:0"} | settings
        name = f"{program}-{len(self.supervisor.processes)}"
        return self.supervisor.start(name, Command([PROGRAMS / program, *arguments], environment))

    def start_publisher(self, database: str = "app", **settings: str) -> Process:
        url = self.url("brew-publisher", database)
        return self.start("outbox-publisher", "outbox-publisher", DATABASE_URL=url, **settings)

    def count_owners(self, group: str) -> int:
        members = self.admin.describe_consumer_groups([group])[group].result().members
        return sum(bool(member.assignment.topic_partitions) for member in members)

    def count_pending(self) -> int:
        return int(self.site.as_provider("select count(*) from brew.outbox where published_at is null")[0])

    def stored_count(self) -> int:
        return int(self.site.as_provider("select partitions from brew.outbox_topics")[0])

    def back_up(self, database: str, label: str = "backup") -> None:
        server = self.site.server.url.removesuffix("/postgres")
        dump = self.secrets.with_name(f"{database}.sql")
        self.site.as_provider(f"create database {database}_{label} owner admin", "postgres")

        self.supervisor.run("backup", Command([postgres_program("pg_dump"), "-f", dump, f"{server}/{database}"]))
        load = ["-Xq", "-v", "ON_ERROR_STOP=1", "-f", str(dump), f"{server}/{database}_{label}"]
        self.supervisor.run("backup", Command([postgres_program("psql"), *load]))

    def restore(self, database: str, label: str = "backup") -> None:
        """As after a provider's restore, Brew's programs keep running, and find the backup at the same address."""
        self.site.as_provider(f"drop database {database} with (force)", "postgres")
        self.site.as_provider(f"alter database {database}_{label} rename to {database}", "postgres")


@contextmanager
def repeating(step: Callable[[], None], interval: float) -> Iterator[None]:
    done = Event()

    def repeat() -> None:
        while not done.wait(interval):
            step()

    with ThreadPoolExecutor() as pool:
        thread = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
            thread.result()


class Session:
    """The application's connection. It is opened again after a restore."""

    def __init__(self, deployment: Deployment, database: str) -> None:
        self.url = deployment.url("app", database)
        self.lock = RLock()
        self.connection = psycopg.connect(self.url, autocommit=True)
        deployment.callback(lambda: self.connection.close())

    def reconnect(self) -> None:
        self.connection.close()
        self.connection = psycopg.connect(self.url, autocommit=True)
