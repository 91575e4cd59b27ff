"""All cells share one cluster. The main process starts it, because a session fixture runs once in each worker."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from harness.installation import empty_folder
from harness.processes import Supervisor

from .foreign_kafka import Cluster, Outbox, start_cluster


@cache
def cluster_arguments(config: pytest.Config) -> Any:
    if hasattr(config, "workerinput"):
        return config.workerinput["cluster"]

    cleanup = ExitStack()
    config.add_cleanup(cleanup.close)
    folder = Path(cleanup.enter_context(TemporaryDirectory()))
    supervisor = cleanup.enter_context(closing(Supervisor(empty_folder(Path(config.option.logs, "brokers")))))
    return start_cluster(supervisor, Path(os.environ["KAFKA_JARS"]).resolve(), folder)


def pytest_configure_node(node: Any) -> None:
    """pytest-xdist calls this in the main process, once for each worker."""
    node.workerinput["cluster"] = cluster_arguments(node.config)


@pytest.fixture(scope="session")
def cluster(pytestconfig: pytest.Config) -> Cluster:
    return Cluster(**cluster_arguments(pytestconfig))


@pytest.fixture
def outbox(cluster: Cluster, mode: str, logs: Path) -> Iterator[Outbox]:
    """Each test parametrizes `mode`."""
    with Outbox(cluster, mode, logs) as installation:
        yield installation
