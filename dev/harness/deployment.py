"""Installs and starts the shop with production's roles, Kafka users, TLS and tokens."""

from contextlib import closing
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path

from harness.credentials import AUDIENCE, ISSUER, Credentials
from harness.kafka_cluster import KafkaCluster
from harness.network import HOST, free_port
from harness.postgres_cluster import SUPERUSER, PostgresCluster
from harness.processes import Command, Process, SoakError, Supervisor

ROLES_FILE = Path(__file__).resolve().parents[2] / "deploy/postgres/production/roles.sql"
# A service's role has the same name as its database.
DATABASES = {
    "order-service": "order_service",
    "inventory-service": "inventory_service",
    "payment-service": "payment_service",
}
PROGRAMS = [*DATABASES, "payment-gateway", "outbox-publisher", "brew"]
PROBE_SECONDS = 3
# All orders that are open when a fault ends must finish within this time.
RECOVERY_SECONDS = 180


@dataclass
class Replica:
    """A running service or publisher."""

    process: Process
    admin_port: int

    def get(self, path: str) -> str | None:
        """Returns the body of a successful response from the admin port."""
        try:
            with closing(HTTPConnection(HOST, self.admin_port, timeout=PROBE_SECONDS)) as connection:
                connection.request("GET", path)
                response = connection.getresponse()
                return response.read().decode() if response.status == 200 else None
        except (OSError, HTTPException):
            return None

    def is_live(self) -> bool:
        return self.get("/livez") is not None

    def is_ready(self) -> bool:
        return self.get("/readyz") is not None

    def published_rows(self) -> float:
        return self.metric("brew_relay_published_total")

    def metric(self, name: str) -> float:
        """Returns the sum over all labels."""
        lines = (self.get("/metrics") or "").splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


@dataclass
class Shop:
    supervisor: Supervisor
    credentials: Credentials
    postgres: PostgresCluster
    kafka: KafkaCluster
    programs: Path
    seeded_bug: str | None
    # Whether the programs log in to Kafka with the files USER.token, instead of with passwords.
    uses_tokens: bool = False
    services: list[Replica] = field(default_factory=list)
    publishers: list[Replica] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.addresses = {name: f"{HOST}:{free_port()}" for name in [*DATABASES, "payment-gateway"]}
        self._publisher_numbers = count(1)

    def create_databases(self) -> None:
        self._create_roles()
        for service, database in DATABASES.items():
            owner = self._database_login(f"{database}_owner", database)
            roles = ["--service-role", database, "--outbox-role", f"{database}_outbox"]
            self.supervisor.run("migrate", Command([self.programs / service, "migrate", *roles], owner))
        migrate_gateway = Command([self.programs / "payment-gateway", "migrate"], self._gateway_settings())
        self.supervisor.run("migrate", migrate_gateway)
        setup_cdc = Command([self.programs / "outbox-publisher", "setup-cdc"], self._publisher_settings())
        self.supervisor.run("setup-cdc", setup_cdc)

    def start(self) -> None:
        topics = self.brew("topics", f"--replication={len(self.kafka.brokers)}", kafka_user="brew-topics")
        self.supervisor.run("topics", topics)
        self.services.append(self._start("payment-gateway", self._gateway_settings()))
        self.services.extend(self._start(service, self._service_settings(service)) for service in DATABASES)
        self.scale_publishers(2)
        self.wait_until_ready()
        self._check_token_is_required()

    def scale_publishers(self, replicas: int) -> None:
        while len(self.publishers) < replicas:
            suffix = f"-{next(self._publisher_numbers)}"
            self.publishers.append(self._start("outbox-publisher", self._publisher_settings(), suffix))
        while len(self.publishers) > replicas:
            self.supervisor.stop_gracefully(self.publishers.pop(0).process)

    def wait_until_ready(self) -> None:
        for replica in self.services + self.publishers:
            self.supervisor.wait_for(f"{replica.process.name} to be ready", replica.is_ready)

    def brew(self, *arguments: str | Path, kafka_user: str = "brew-operator") -> Command:
        environment = {
            "DATABASE_URL": self.postgres.url("brew_tools", "order_service"),
            "BREW_PAYMENT_GATEWAY_DATABASE_URL": self.postgres.url("payment_gateway", "payment_gateway"),
            "KAFKA_BROKERS": self.kafka.bootstrap,
            "BREW_INVENTORY_SERVICE": self.url("inventory-service"),
            "BREW_CA": self.credentials.ca_file,
            "BREW_TOKEN": self.credentials.operator_token(),
            **self._kafka_login(kafka_user),
        }
        return Command([self.programs / "brew", *arguments], environment)

    def url(self, service: str) -> str:
        return f"https://{self.addresses[service]}"

    def _check_token_is_required(self) -> None:
        command = self.brew("order", "list", "--order-service", self.url("order-service"))
        self.supervisor.run("token-check", command)
        del command.environment["BREW_TOKEN"]
        if self.supervisor.try_run("token-check", command).returncode == 0:
            raise SoakError("order-service accepted a call without a token")

    def _create_roles(self) -> None:
        passwords = self.credentials.passwords
        owners = [f"{database}_owner" for database in DATABASES.values()]
        roles = ["outbox_publisher", "brew_tools", *DATABASES.values(), *owners]
        environment = {f"{role.upper()}_PASSWORD": passwords[role] for role in roles}
        psql = ["psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", f"--file={ROLES_FILE}"]
        self.supervisor.run("roles", Command([*psql, self.postgres.url(SUPERUSER, "postgres")], environment))
        # Production has a real payment provider, so its roles omit the simulated one.
        self.postgres.query(f"create role payment_gateway login password '{passwords['payment_gateway']}'")
        self.postgres.query("create database payment_gateway owner payment_gateway")
        self.postgres.query("alter role outbox_publisher replication")

    def _start(self, program: str, settings: dict[str, str], suffix: str = "") -> Replica:
        admin_port = free_port()
        environment = {**settings, "BREW__ADMIN__ADDRESS": f"{HOST}:{admin_port}"}
        if self.seeded_bug:
            environment["BREW_SEEDED_BUG"] = self.seeded_bug
        process = self.supervisor.start(program + suffix, Command([self.programs / program], environment))
        return Replica(process, admin_port)

    def _service_settings(self, service: str) -> dict[str, str]:
        settings = {
            **self._database_login(DATABASES[service], DATABASES[service]),
            **self._kafka_login(service),
            "BREW__GRPC__ADDRESS": self.addresses[service],
            "BREW__TLS__CERT_FILE": self.credentials.cert_file,
            "BREW__TLS__KEY_FILE": self.credentials.key_file,
            "BREW__AUTH__JWKS": self.credentials.jwks_file,
            "BREW__AUTH__ISSUER": ISSUER,
            "BREW__AUTH__AUDIENCE": AUDIENCE,
        }
        if service == "payment-service":
            settings["BREW__GATEWAY__URL"] = f"http://{self.addresses['payment-gateway']}"
        return settings

    def _gateway_settings(self) -> dict[str, str]:
        login = self._database_login("payment_gateway", "payment_gateway")
        return {**login, "BREW__HTTP__ADDRESS": self.addresses["payment-gateway"]}

    def _publisher_settings(self) -> dict[str, str]:
        return {
            **self._kafka_login("outbox-publisher"),
            "BREW__SOURCES__ORDERS__URL": self.postgres.rotating_url("outbox_publisher", "order_service"),
            "BREW__SOURCES__INVENTORY__URL": self.postgres.rotating_url("outbox_publisher", "inventory_service"),
            "BREW__SOURCES__PAYMENTS__URL": self.postgres.rotating_url("outbox_publisher", "payment_service"),
        }

    def _database_login(self, role: str, database: str) -> dict[str, str]:
        url_file = self.credentials.write(f"{role}.url", self.postgres.rotating_url(role, database))
        return {"BREW__DATABASE__URL__FILE": url_file}

    def _kafka_login(self, user: str) -> dict[str, str]:
        login = self.kafka.login(user)
        del login["sasl.password"]
        token_file = self.credentials.folder / f"{user}.token"
        if not self.uses_tokens:
            login["sasl.password__file"] = self.credentials.password_file(user)
        elif user == "outbox-publisher":
            login |= {"sasl.mechanism": "OAUTHBEARER", "sasl.token.command": f"cat {token_file}"}
        else:
            login |= {"sasl.mechanism": "OAUTHBEARER", "sasl.token.file": str(token_file)}
        return {
            "BREW__KAFKA__BROKERS": self.kafka.bootstrap,
            **{f"BREW__KAFKA__CLIENT__{name.replace('.', '_').upper()}": login[name] for name in login},
        }


def wait_for_recovery(shop: Shop) -> None:
    """Waits until all earlier orders have finished and a new order has completed."""
    shop.kafka.wait_until_in_sync()
    shop.wait_until_ready()
    now = shop.postgres.value("select now()")
    sql = """
        select bool_and(created_at > %s or status in ('completed', 'cancelled'))
               and bool_or(created_at > %s and status = 'completed')
          from orders"""
    if not shop.supervisor.poll(
        lambda: shop.postgres.value(sql, now, now, database="order_service"), RECOVERY_SECONDS
    ):
        raise SoakError(f"orders did not complete within {RECOVERY_SECONDS} s")
