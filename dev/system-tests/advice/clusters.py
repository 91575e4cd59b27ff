"""A Kafka cluster with ACLs that belongs to one test."""

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from harness.credentials import Credentials
from harness.installation import Installation
from harness.kafka_cluster import KafkaCluster
from harness.network import HOST
from harness.processes import Supervisor

JARS = Path(os.environ["KAFKA_JARS"]).resolve()


@contextmanager
def cluster(logs: Path, size: int, *settings: str) -> Iterator[tuple[KafkaCluster, Installation]]:
    """The installation has an administrator's rights."""
    with TemporaryDirectory() as folder, closing(Supervisor(logs)) as supervisor:
        kafka = KafkaCluster(supervisor, Credentials(Path(folder, "credentials")), size)
        kafka.start(JARS, Path(folder), "\n".join(settings))
        with Installation(logs, f"{HOST}:{kafka.brokers[0].internal_port}") as app:
            yield kafka, app


def login_variables(kafka: KafkaCluster, user: str) -> dict[str, str]:
    login = {
        f"BREW__KAFKA__CLIENT__{key.replace('.', '_').upper()}": one for key, one in kafka.login(user).items()
    }
    return login | {"KAFKA_BROKERS": kafka.bootstrap}
