"""The options and fixtures that the Python suites share."""

import re
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from harness.application import Application
from harness.installation import empty_folder
from harness.terminal import Terminal, install_programs


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--cases", default="", help="a regular expression that selects tests by case name")
    parser.addoption("--logs", default="target/test-logs", help="gets one subfolder for each test")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "runs_example: `app` has Brew in the schema brew, as the manual's examples need")


def case_name(test: pytest.Item) -> str:
    """`test_timer_fires[cdc]` is `timer_fires/cdc`, and `test_setting[flush/cdc]` is `flush/cdc`."""
    function, _, parameters = test.name.removeprefix("test_").removesuffix("]").partition("[")
    return parameters if "/" in parameters else f"{function}/{parameters}".removesuffix("/")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """pytest exits with status 5 if no test remains."""
    deselected = [test for test in items if not re.search(config.option.cases, case_name(test))]
    config.hook.pytest_deselected(items=deselected)
    items[:] = [test for test in items if test not in deselected]


@pytest.fixture
def logs(request: pytest.FixtureRequest) -> Path:
    folder = empty_folder(Path(request.config.option.logs, case_name(request.node)))
    print(f"logs in {folder}")
    return folder


@pytest.fixture
def app(logs: Path, request: pytest.FixtureRequest) -> Iterator[Application]:
    schema = "brew" if request.node.get_closest_marker("runs_example") else None
    with Application(logs, schema) as application:
        yield application


@pytest.fixture
def terminal(logs: Path) -> Iterator[Terminal]:
    with TemporaryDirectory(prefix="brew-dev-") as name:
        # Postgres may run as another user.
        Path(name).chmod(0o711)
        project = Path(name, "my projé")
        project.mkdir()
        with Terminal(project, install_programs(Path(name, "bin")), logs) as opened:
            opened.avoid_docker()
            yield opened
