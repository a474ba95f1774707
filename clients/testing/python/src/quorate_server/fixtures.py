"""The plugin for pytest. pytest loads it in every project, so nothing starts until a test asks."""

from collections.abc import Iterator

import pytest

from . import Cluster


@pytest.fixture(scope="session")
def _quorate_one_server() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def _quorate_three_servers() -> Iterator[Cluster]:
    with Cluster(3) as cluster:
        yield cluster


@pytest.fixture
def quorate_server(_quorate_one_server: Cluster) -> Iterator[Cluster]:
    """One empty Quorate server. Its `url` works with any Redis client."""
    yield _quorate_one_server
    _quorate_one_server.reset()


@pytest.fixture
def quorate_cluster(_quorate_three_servers: Cluster) -> Iterator[Cluster]:
    """Three empty Quorate servers. Their `url` still works after `kill()` or `freeze()`."""
    yield _quorate_three_servers
    _quorate_three_servers.reset()
