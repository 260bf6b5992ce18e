"""No cost grows with the number of waiters that are not served."""

import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, NamedTuple

import pytest
from twisted.internet.task import Clock

from hypercache.resp import built_in_commands
from hypercache.resp.execution import blocking, remote_blocking, wait_queue, waiters
from hypercache.resp.execution._limits import BLOCKED_SLICE_SECONDS
from hypercache.resp.execution.blocking import WaitQueues
from hypercache.store.changed_keys import watch_key
from tests.blocking.routes import COMMANDS, SETTLE_SECONDS, Route, served
from tests.resp.exchange import EngineClient, request

if TYPE_CHECKING:
    from collections.abc import Iterator

FILES = {module.__file__ for module in (blocking, remote_blocking, wait_queue, waiters)}
WAITERS = 24
VISITED_MAX_COUNT = 6
"""The served or new waiter, the next ones, and their lanes."""


class Workload(NamedTuple):
    """Commands on the key ``@k``. ``#`` stands for a waiter's number, and ``TIMEOUT`` or ``MILLIS`` for its timeout."""

    waits: str
    serves: str  # serves one waiter
    prepares: str = "PING"
    others: tuple[str, ...] = ("LPOP @other",)  # commands that serve none


READ_GROUP = "XREADGROUP GROUP g c# COUNT 1 BLOCK MILLIS STREAMS @k >"
ON_STREAM = ("XACK @k g 1-1", "XGROUP CREATECONSUMER @k g new", "XDEL @k 1-1", "XTRIM @k MAXLEN 0", "INFO clients")
WORKLOADS = {
    "BLPOP": Workload("BLPOP @k TIMEOUT", "RPUSH @k v", others=("LPOP @k", "ZADD @k 1 m", "DEL @k", "INFO clients")),
    "BLPOP on many keys": Workload("BLPOP @k# @k TIMEOUT", "RPUSH @k0 v"),
    "BLMOVE": Workload("BLMOVE @k @done LEFT RIGHT TIMEOUT", "RPUSH @k v", others=("RPUSH @done v", "LREM @done 1 v")),
    "BZPOPMIN": Workload("BZPOPMIN @k TIMEOUT", "ZADD @k 1 m"),
    "XREADGROUP": Workload(READ_GROUP, "XADD @k 1-1 f v", "XGROUP CREATE @k g $ MKSTREAM", ON_STREAM),
    "XREAD": Workload(
        "XREAD BLOCK MILLIS STREAMS @k #-1", "XADD @k 0-2 f v", "XGROUP CREATE @k g $ MKSTREAM", ("XADD @k 0-3 f v",)
    ),
    "plug-in": Workload("PLUG.TAKE @k 1 TIMEOUT", "INCR @k", others=("SET @k 0", "DEL @k", "SET @other v")),
    "plug-in with a group": Workload("PLUG.LOCK @k owner# TIMEOUT", "DEL @k", "SET @k held", ("APPEND @k !",)),
    "HYPERCACHE.FETCH": Workload("HYPERCACHE.FETCH @k 60000 BLOCK MILLIS", "DEL @k", "HYPERCACHE.FETCH @k 60000"),
}


@contextmanager
def visiting_few(what: str) -> Iterator[set[object]]:
    """Check how many clients and lanes of clients the code for blocked clients looks at, on all nodes."""
    visited: set[object] = set()

    def note(frame: Any, event: str, _: object) -> Any:
        if frame.f_code.co_filename not in FILES:
            return None
        for each in frame.f_locals.values():
            if isinstance(each, waiters.BlockedClient | wait_queue.Lane):
                visited.add(each)
        return note

    before = sys.gettrace()
    sys.settrace(note)
    try:
        yield visited
    finally:
        sys.settrace(before)
    # The lanes of other nodes have numbers as names.
    assert sum(type(getattr(each, "name", None)) is not int for each in visited) <= VISITED_MAX_COUNT, what


def check_events(route: Route, title: str, prefix: str) -> None:
    workload = WORKLOADS[title]

    def line(text: str, number: int = 0, seconds: float = 600) -> str:
        timed = text.replace("TIMEOUT", str(seconds)).replace("MILLIS", f"{seconds * 1000:.0f}")
        return timed.replace("@", f"@{prefix}").replace("#", str(number))

    route.ask(line(workload.prepares))
    clients = route.block(*(line(workload.waits, number) for number in range(WAITERS)))
    with visiting_few(f"{title}: serving") as visited:
        route.ask(line(workload.serves))
    assert (bool(visited), served(clients)) == (True, [0]), title
    with visiting_few(f"{title}: joining and timing out"):
        (last,) = route.block(line(workload.waits, WAITERS, 0.2))
        route.cluster.wait_reply(last.replies)
    with visiting_few(f"{title}: disconnecting"):
        clients[WAITERS // 2].close()
        route.cluster.run(SETTLE_SECONDS)
    for other in workload.others:
        with visiting_few(f"{title}: {other}"):
            route.ask(line(other))
    assert served(clients) == [0], title


@pytest.mark.medium
def test_events_do_not_visit_the_waiters_that_are_not_served(any_route: str) -> None:
    route = Route(any_route)
    for number, title in enumerate(WORKLOADS):
        if title != "HYPERCACHE.FETCH" or route.store is None:
            check_events(route, title, f"{number}:")


@pytest.mark.medium
def test_consumers_of_one_group_do_not_visit_other_groups(any_route: str) -> None:
    route = Route(any_route)
    route.ask("XADD @k 1-1 f v")
    for number in range(WAITERS):
        route.writer.ask(*route.words(f"XGROUP CREATE @k g{number} $"))
    route.block(*(f"XREADGROUP GROUP g{number} c BLOCK 0 STREAMS @k >" for number in range(WAITERS)))
    with visiting_few("a job of another group"):
        route.ask("XGROUP CREATE @k g 0")
        assert route.ask("XREADGROUP GROUP g c STREAMS @k >")
        assert route.ask("XCLAIM @k g other 0 1-1")
        assert route.ask("XACK @k g 1-1") == 1
        route.block("XREADGROUP GROUP g new BLOCK 0 STREAMS @k >")


@pytest.mark.parametrize("name", ["one node", "unsharded node"])
@pytest.mark.parametrize("title", ["BLPOP", "XREADGROUP", "plug-in"])
def test_the_periodic_recheck_does_not_visit_the_waiters_of_a_key(name: str, title: str) -> None:
    route, workload = Route(name), WORKLOADS[title]
    route.ask(workload.prepares)
    route.block(*[workload.waits.replace("TIMEOUT", "0").replace("MILLIS", "0")] * WAITERS)
    with visiting_few("the recheck"):
        route.cluster.run(BLOCKED_SLICE_SECONDS)


@pytest.mark.medium
@pytest.mark.parametrize("title", ["BLPOP", "XREADGROUP", "plug-in"])
def test_renewing_a_subscription_retries_no_waiter(monkeypatch: pytest.MonkeyPatch, title: str) -> None:
    route, workload = Route("unsharded proxy"), WORKLOADS[title]
    route.ask(workload.prepares)
    # Until the ring has settled, nodes subscribe again.
    route.cluster.run(1.0)
    clients = route.block(workload.waits.replace("TIMEOUT", "0").replace("MILLIS", "0"))
    attempts: list[list[bytes]] = []
    with monkeypatch.context() as patch:
        patch.setattr(blocking, "submit", lambda _session, request, _done: attempts.append(request))
        route.cluster.run(2 * BLOCKED_SLICE_SECONDS + 1)
    route.ask(workload.serves)
    assert (attempts, served(clients)) == ([], [0])


@pytest.mark.parametrize("waits", ["BLMOVE jobs running LEFT LEFT 0", "XREAD BLOCK 0 STREAMS jobs 0", "PLUG.TAKE jobs 1 0"])
def test_commands_on_other_keys_stay_in_the_core(waits: str) -> None:
    client = EngineClient(table=built_in_commands().extended(COMMANDS))
    waiting = client.server.waiting = WaitQueues(client.server, Clock(), watch_key)
    lines = ("SET a 1", "INCR a", "DEL a", "RPUSH running a b", "LREM running 1 a", "LLEN running", "LPOP running")
    lines += ("ZADD z 1 m", "ZPOPMIN z", "MULTI", "SET a 1", "GETDEL a", "EXEC")
    pipeline = b"".join(request(*line.split()) for line in lines)

    def calls() -> tuple[bytes, list[str]]:
        client.connect()
        client.raw(pipeline)
        called: list[str] = []
        sys.setprofile(lambda frame, event, _: event == "call" and called.append(frame.f_code.co_name))
        try:
            replies = client.raw(pipeline)
        finally:
            sys.setprofile(None)
        return replies, [name for name in called if name != "has_claims"]

    alone = calls()
    assert not client.run(*waits.split())
    assert calls() == alone
    # As while a waiter's attempt is in flight.
    waiting.changed(client.session.store, b"jobs")
    assert waiting.has_claims
    assert calls() == alone
