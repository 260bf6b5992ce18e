"""A store plug-in that keeps a copy of the keys that it follows, and an in-process node to run it on."""

from typing import Any

from twisted.internet.task import Clock
from zope.interface import implementer

from hypercache.interfaces import IKeyObserver, IMemoryReporter
from hypercache.store_plugins import StoreView, state_of
from hypercache.store_plugins.host import StorePlugins
from tests.resp.exchange import EngineClient
from tests.resp.levels import TABLE


@implementer(IKeyObserver, IMemoryReporter)
class Mirror:
    def __init__(self, store: StoreView, prefixes: list[bytes]) -> None:
        self.store = store
        self.values: dict[bytes, Any] = {}
        self.calls: list[list[bytes] | str] = []
        self.poison: bytes | None = None
        self.bytes_per_key: Any = 0
        self.subscription = store.subscribe(prefixes, self)

    def keys_changed(self, keys: list[bytes]) -> None:
        self.calls.append(keys)
        for key in keys:
            if key == self.poison:
                raise SystemExit("poison")
            self.values.pop(key, None)
            if (kind := self.store.type_of(key)) is not None:
                self.values[key] = {"string": self.store.read_string, "hash": self.store.read_hash}.get(kind, self.store.type_of)(
                    key
                )

    def reset(self) -> None:
        self.calls.append("reset")
        self.values.clear()

    def used_bytes(self) -> Any:
        return len(self.values) * self.bytes_per_key

    def current(self) -> dict[bytes, Any]:
        for _ in self.subscription.catch_up():
            pass
        return self.values


class MirrorFactory:
    def __init__(self, *prefixes: bytes) -> None:
        self.prefixes = list(prefixes)

    def attach(self, store: StoreView) -> Mirror:
        return Mirror(store, self.prefixes)


class PluginNode(EngineClient):
    """An engine with store plug-ins. Each reading of the timer takes ``tick`` seconds."""

    def __init__(self, metadata: Any = None, **factories: Any) -> None:
        super().__init__(table=TABLE)
        self.clock = Clock()
        self.tick = self.spent = 0.0
        self.is_suspended = False
        self.server.local.store_plugins = self.host = StorePlugins(
            factories,
            self.keyspace,
            clock=self.clock,
            timer=self._timer,
            timed=lambda name, function, *arguments: function(*arguments),
            is_suspended=lambda: self.is_suspended,
            metadata=metadata,
        )

    def _timer(self) -> float:
        self.spent += self.tick
        return self.clock.seconds() + self.spent

    def state(self, name: str = "mirror") -> Any:
        return state_of(self.session, name)

    def wait(self, ms: int) -> None:
        self.now_ms += ms
        self.keyspace.advance(self.now_ms)
        self.clock.advance(ms / 1000)
