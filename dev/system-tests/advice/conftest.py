from collections.abc import Iterator
from pathlib import Path

import pytest

from .site import Site


@pytest.fixture
def site(logs: Path) -> Iterator[Site]:
    with Site(logs) as installation:
        yield installation
