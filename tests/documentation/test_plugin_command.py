"""The plug-in tutorial's example command, and its table of how writes affect a key's TTL."""

from typing import Any

import pytest

from hypercache.resp import built_in_commands
from tests.documentation.pages import blocks_of
from tests.plugins.conftest import ROOT
from tests.resp.exchange import EngineClient


@pytest.fixture
def client() -> EngineClient:
    (block,) = (each for each in blocks_of(ROOT / "docs" / "guide" / "plugins.md") if "def echo_count" in each.text)
    names: dict[str, Any] = {}
    exec(block.text, names)
    return EngineClient(table=built_in_commands().extended([names["echo_count"]]))


def test_the_first_call_sets_the_ttl_and_later_calls_keep_it(client: EngineClient) -> None:
    assert client.run("ECHO.COUNT", "k", 60) == b":1\r\n"
    client.now_ms += 20_000
    assert client.run("ECHO.COUNT", "k", 60) == b":2\r\n"
    assert client.run("TTL", "k") == b":40\r\n"
    client.now_ms += 40_001
    assert client.run("ECHO.COUNT", "k", 60) == b":1\r\n"


def test_the_command_refuses_bad_input_before_it_writes(client: EngineClient) -> None:
    assert client.run("ECHO.COUNT", "k", 0).startswith(b"-ERR the window")
    assert client.run("RPUSH", "k", "a") == b":1\r\n"
    assert client.run("ECHO.COUNT", "k", 60).startswith(b"-WRONGTYPE")


def test_store_methods_affect_the_ttl_as_the_table_says(client: EngineClient) -> None:
    store = client.session.store
    later = store.now_ms + 1000
    assert store.deadline(b"k") is None
    assert not store.set_deadline(b"k", later)
    store.put(b"k", b"1", later)
    store.replace(b"k", b"2")
    assert store.deadline(b"k") == later
    store.put(b"k", b"3")
    assert store.deadline(b"k") == 0
    assert store.set_deadline(b"k", later)
    assert store.set_deadline(b"k", 0)
    assert store.deadline(b"k") == 0
    assert store.set_deadline(b"k", store.now_ms - 1)
    assert store.get(b"k") is None
