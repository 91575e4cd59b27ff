"""One broker with Kafka's default replication cannot create its internal topics."""

import os
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from time import sleep

from harness.credentials import Credentials
from harness.installation import Installation, admin_page, until
from harness.kafka_cluster import KafkaCluster
from harness.network import HOST
from harness.processes import Supervisor

DEFAULTS = """
    offsets.topic.replication.factor=3
    transaction.state.log.replication.factor=3
    transaction.state.log.min.isr=2
"""


def test_setting_is_named_and_the_publisher_is_not_ready(logs: Path) -> None:
    with TemporaryDirectory() as folder, closing(Supervisor(logs)) as supervisor:
        kafka = KafkaCluster(supervisor, Credentials(Path(folder, "credentials")), size=1)
        kafka.start(Path(os.environ["KAFKA_JARS"]).resolve(), Path(folder), DEFAULTS)

        with Installation(logs, f"{HOST}:{kafka.brokers[0].internal_port}") as app:
            app.environment["BREW__SOURCES__DEFAULT__DELIVERY"] = "exactly-once"
            app.run(f"brewctl migrate --name {app.name}")
            app.run(f"brewctl topics --topic {app.name} --outbox {app.name}")
            app.sql(f"select outbox_append('a', '{app.name}', '1')")
            publisher = app.start("outbox-publisher")

            setting = "transaction.state.log.replication.factor"
            until("the cause", lambda: setting in admin_page(publisher, "/readyz"), 90)
            for _ in range(20):
                assert admin_page(publisher, "/readyz").startswith("503")
                sleep(0.5)
            report = app.run("brewctl doctor", status=1)
            assert setting in report and "offsets.topic.replication.factor" in report
