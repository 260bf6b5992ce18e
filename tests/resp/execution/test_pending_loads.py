"""Keys of a batch are pinned against eviction while some of them are being loaded."""

from typing import TYPE_CHECKING, Any

from hypercache.store import built_in_policies
from tests.resp.exchange import EngineClient, request

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

VALUE = b"v" * 100


class Origin:
    """Source that has every key starting with ``far`` and responds when the test triggers it."""

    def __init__(self) -> None:
        self.open: list[Callable[[], None]] = []

    def prepare(self, store: Any, entries: Any, requests: Sequence[list[bytes]], done: Callable[[str | None], None]) -> bool:
        missing = [key for key in requests[0][1:] if key.startswith(b"far") and store.peek(key) is None]

        def fetched() -> None:
            for key in missing:
                store.put(key, VALUE)
            done(None)

        if missing:
            self.open.append(fetched)
        return bool(missing)


def bulks(*values: bytes) -> bytes:
    return b"".join(b"$%d\r\n%b\r\n" % (len(value), value) for value in values)


def test_cached_and_loaded_keys_are_not_evicted_before_they_are_read() -> None:
    client, origin = EngineClient(), Origin()
    store = client.keyspace.by_name("default")
    assert store is not None
    store.source = origin
    client.keyspace.policy = built_in_policies()["random"]
    assert client.run("SET", "near", VALUE) == b"+OK\r\n"
    client.keyspace.maxmemory = store.used_bytes() + 20_000
    assert client.raw(request("GET", "near") + request("GET", "far1") + request("APPEND", "far2", "!")) == b""
    first, second = origin.open

    def crowd() -> None:
        for number in range(2000):
            assert client.keyspace.make_room(store)
            store.put(b"crowd%d" % number, VALUE)

    crowd()
    first()
    crowd()
    second()
    assert client.raw(b"") == bulks(VALUE, VALUE) + b":101\r\n"
    assert store.evicted > 1000
    # Afterwards the keys can be evicted again.
    crowd()
    crowd()
    assert not store.contains(b"near")
    assert not store._pinned
    assert client.failures == []


def test_keys_are_unpinned_if_a_load_fails() -> None:
    client = EngineClient()
    store = client.keyspace.by_name("default")
    assert store is not None
    told: list[Callable[[str | None], None]] = []

    class Failing(Origin):
        def prepare(self, store: Any, entries: Any, requests: Any, done: Callable[[str | None], None]) -> bool:
            told.append(done)
            return True

    store.source = Failing()
    assert client.raw(request("GET", "a") + request("GET", "a")) == b""
    for done in told:
        done("TRYAGAIN no")
    assert client.raw(b"") == b"-TRYAGAIN no\r\n" * 2
    assert not store._pinned
