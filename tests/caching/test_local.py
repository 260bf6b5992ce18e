"""The local tier."""

import io
import itertools
import pickle
import sys
import threading
import time
from types import SimpleNamespace
from typing import Any

import pytest
import redis
import redis.asyncio

from hypercache import cached, invalidate_tags
from hypercache.caching import invalidations, limits, tracking
from tests.caching.support import Application, commands, copy_locally, frozen, is_local_hit, server_tag, store
from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until

pytestmark = [pytest.mark.trial, pytest.mark.process]


def counter(app: Application, client: Any = None, **options: Any) -> Any:
    """Return a cached function whose result is the number of its runs."""
    runs = itertools.count(1)
    return app.cached(client, **{"ttl": 600, "local": 10, "tags": "user:{number}"} | options)(lambda number=0: [next(runs)])


@pytest.mark.parametrize("options", [{}, {"protocol": 3, "decode_responses": True}, {"db": 2}, {"kind": "RedisCluster"}], ids=str)
def test_local_hits_send_nothing_and_share_one_object(client: redis.Redis, app: Application, options: dict[str, Any]) -> None:
    function = counter(app, app.connect(**options))
    copy_locally(function)
    wait_until(lambda: client.config_resetstat() and function() is function() and commands(client) == {})


def test_tier_is_off_by_default(client: redis.Redis, app: Application) -> None:
    function = app.cached(ttl=60)(lambda: [1])
    assert function() is not function()
    assert (commands(client), client.info("clients")["tracking_clients"]) == ({"hypercache.fetch": 2, "set": 1}, 0)


@pytest.mark.parametrize(
    "change", ["DEL {key}", "PEXPIRE {key} 1", "HYPERCACHE.TAG INVALIDATE {tag}", "FLUSHALL", "FLUSHDB", "SET"]
)
def test_change_by_another_client_reaches_the_copy(
    client: redis.Redis, app: Application, change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tracking, "LOCAL_AGE_MAX_SECONDS", 600)
    monkeypatch.setattr(tracking, "LOCAL_STALENESS_SECONDS", 600)
    function = counter(app)
    copy_locally(function)
    if change == "SET":
        store(client, function.key(), pickle.dumps([2]))
    else:
        client.execute_command(*change.format(key=function.key(), tag=server_tag("user:0")).split())
    wait_until(lambda: function() == [2], 20)


@pytest.fixture
def deaf(monkeypatch: pytest.MonkeyPatch) -> None:
    """Delay the server's invalidations forever."""
    monkeypatch.setattr(tracking.Tracker, "_invalidate", lambda self, message: tracking._PUSH)
    monkeypatch.setattr(tracking, "LOCAL_STALENESS_SECONDS", 600)


@pytest.mark.usefixtures("deaf")
@pytest.mark.parametrize("by", ["arguments", "method", "function"])
def test_process_sees_its_own_invalidation_at_once(client: redis.Redis, app: Application, by: str) -> None:
    function = counter(app)
    for number in (0, 1):
        copy_locally(function, number)
    if by == "function":
        invalidate_tags(b"user:0", client=client)
    else:
        function.invalidate(0) if by == "arguments" else function.invalidate_tags("user:0")
    assert (function(0), is_local_hit(function, 1)) == ([3], True)


@pytest.mark.usefixtures("deaf")
def test_forgotten_invalidation_still_counts(app: Application, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(invalidations, "INVALIDATIONS_MAX_COUNT", 1)
    function = counter(app)
    copy_locally(function)
    function.invalidate()
    function.invalidate_tags("other")
    assert function() == [2]


@pytest.mark.usefixtures("deaf")
def test_copy_is_not_used_once_the_value_is_stale(client: redis.Redis, app: Application) -> None:
    function = counter(app, ttl=1, stale=300, stale_if_error=300)
    copy_locally(function)
    value = function()
    wait_until(lambda: client.pttl(function.key()) < 600_000)
    assert function() != value


@pytest.mark.parametrize("moment", ["before the read", "during the read", "own"])
def test_invalidation_that_races_with_a_copy_wins(client: redis.Redis, moment: str, monkeypatch: pytest.MonkeyPatch) -> None:
    value, done = ["old"], threading.Event()
    function = cached(client, ttl=600, local=10, name=moment.replace(" ", "_"))(lambda: value[0])
    read_wanted, reply = tracking.Tracker._read_wanted, tracking.Tracker._reply

    def change() -> None:
        if value == ["old"]:
            value[0] = "new"
            function.invalidate() if moment == "own" else client.delete(function.key())

    def racing_reply(self: tracking.Tracker) -> Any:
        if isinstance(data := reply(self), bytes) and data.endswith(pickle.dumps("old")):
            change()
        return data

    def racing_read(self: tracking.Tracker, began: float) -> None:
        if function.key() not in self._wanted:
            # The thread of an earlier test is still running.
            read_wanted(self, began)
            return
        if moment == "before the read":
            change()
        read_wanted(self, began)
        done.set()

    monkeypatch.setattr(tracking.Tracker, "_reply", racing_reply)
    monkeypatch.setattr(tracking.Tracker, "_read_wanted", racing_read)
    if moment == "own":
        monkeypatch.setattr(tracking.Tracker, "_invalidate", lambda self, message: tracking._PUSH)
    assert (function(), done.wait(PATIENCE_SECONDS)) == ("old", True)
    wait_until(lambda: function() == "new", 20 if moment == "during the read" else 0)


def test_lost_connection_empties_the_tier_and_is_replaced(client: redis.Redis, app: Application) -> None:
    function = counter(app)
    copy_locally(function)
    (connection,) = (each["id"] for each in client.client_list() if "t" in each["flags"])
    client.client_kill_filter(_id=connection)
    client.delete(function.key())
    copy_locally(other := counter(app))
    assert (other(), function()) == ([1], [2])


def test_copies_are_not_used_after_the_bound_if_the_node_is_frozen(node: NodeProcess, app: Application) -> None:
    function = counter(app, app.connect(socket_timeout=1))
    copy_locally(function)
    with frozen(node):
        time.sleep(limits.LOCAL_STALENESS_SECONDS)
        assert not is_local_hit(function)
    copy_locally(function)


def test_tier_keeps_the_most_recently_used_results_and_no_large_one(app: Application, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tracking, "LOCAL_STALENESS_SECONDS", 600)
    function = app.cached(ttl=600, local=2)(lambda size: bytes(size))
    for size in (1, 2, 1):
        copy_locally(function, size)
    function(limits.LOCAL_VALUE_MAX_BYTES)
    copy_locally(function, 3)
    assert [is_local_hit(function, size) for size in (1, limits.LOCAL_VALUE_MAX_BYTES, 2)] == [True, False, False]


def test_caches_of_a_client_factory_have_their_own_copies(app: Application) -> None:
    clients = [app.connect(db=1), app.connect(db=2)]
    function = counter(app, lambda: clients[0])
    for expected in ([1], [2], [1]):
        copy_locally(function)
        assert function() == expected
        clients.reverse()


def test_user_without_tracking_is_served_by_the_server(
    client: redis.Redis, app: Application, caplog: pytest.LogCaptureFixture
) -> None:
    client.execute_command("ACL", "SETUSER", "plain", "on", ">secret", "~*", "+@all", "-client|tracking")
    function = counter(app, app.connect(username="plain", password="secret"))
    wait_until(lambda: function() == [1] and "NoPermissionError" in caplog.text)
    assert not is_local_hit(function)


def test_idle_connection_is_closed(client: redis.Redis, app: Application, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tracking, "LOCAL_IDLE_SECONDS", 0.5)
    copy_locally(counter(app))
    wait_until(lambda: client.info("clients")["tracking_clients"] == 0)


def test_missing_library_is_named_at_decoration(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "cachetools", None)
    with pytest.raises(ModuleNotFoundError, match="requires cachetools: install the extra 'local'"):
        cached(ttl=1, local=1, name="f")(lambda: 0)


@pytest.mark.parametrize(
    "wrap", [lambda rows: rows, lambda rows: {"pages": [SimpleNamespace(rows=rows)]}], ids=["result", "within the result"]
)
@pytest.mark.parametrize("make", [lambda: iter([b"a"]), lambda: map(bytes, [b"a"]), lambda: io.BytesIO(b"a")])
def test_each_local_hit_gets_its_own_iterator(client: redis.Redis, app: Application, make: Any, wrap: Any) -> None:
    function = app.cached(ttl=60, local=10)(lambda: wrap(make()))
    copy_locally(function)
    results = [function() for _ in range(3)]
    assert [list(each["pages"][0].rows if isinstance(each, dict) else each) for each in results] == [[b"a"]] * 3
