import pytest

from hypercache.client import Client
from tests.client.world import World


@pytest.fixture
def world(monkeypatch):
    return World(monkeypatch)


@pytest.fixture
def make(world):
    """Return a function that creates clients of the in-memory servers."""

    def make(*servers, **options):
        return Client(*(servers or ("a", "b", "c")), reactor=world.clock, **options)

    return make
