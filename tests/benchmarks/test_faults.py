"""The counters of the fault benchmark: each finds its own fault, and blames no system for an unknown outcome."""

import socket
from collections import Counter
from threading import Thread

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from benchmarks import fault_clients
from benchmarks.fault_history import COUNTERS, Kind, Operation, longest_pause
from benchmarks.faults import FAULTS, schedule

CREATE, DELETE, FIND, WRITE, READ, LOCK, PUSH, POP = Kind
FAILED = {"is_acknowledged": False}
UNSENT = {"is_acknowledged": False, "sends": 0}
RESENT = {"sends": 2}


def history(*steps: tuple) -> list[Operation]:
    """Return operations that follow each other. A step has a kind, a key, a value, and optionally other fields."""
    return [
        Operation(0, kind, key, value, number, number + 0.5)._replace(**(fields[0] if fields else {}))
        for number, (kind, key, value, *fields) in enumerate(steps)
    ]


def counts(operations: list[Operation]) -> dict[str, tuple[int, int]]:
    """Return the certain and the uncertain count of each counter that has fired."""
    found = {what: counter(operations)[:2] for what, counter in COUNTERS.items()}
    return {what: each for what, each in found.items() if any(each)}


GOOD = [
    *((CREATE, "kept", 0), (CREATE, "gone", 0), (DELETE, "gone", 0), (FIND, "kept", 1), (FIND, "gone", 0)),
    *((READ, "a", 0), (WRITE, "a", 1), (READ, "a", 1), (WRITE, "a", 2), (READ, "a", 2), (READ, "b", 0)),
    *((LOCK, "one", 1), (LOCK, "one", 0), (LOCK, "two", 1)),
    *((PUSH, "jobs", 101), (PUSH, "jobs", 102), (POP, "jobs", 101), (POP, "jobs", 102), (POP, "jobs", 0), (POP, "jobs", 0)),
]
WRONG = [
    ("lost acknowledged writes", [(CREATE, "k", 0), (FIND, "k", 0)]),
    ("lost acknowledged writes", [(CREATE, "k", 0, RESENT), (FIND, "k", 0)]),
    ("lost acknowledged writes", [(CREATE, "k", 0), (DELETE, "k", 0, UNSENT), (FIND, "k", 0)]),
    ("stale reads", [(WRITE, "r", 1), (WRITE, "r", 2), (READ, "r", 1)]),
    ("stale reads", [(WRITE, "r", 1), (READ, "r", 0)]),
    ("stale reads", [(WRITE, "r", 1), (WRITE, "r", 2, FAILED), (READ, "r", 2), (READ, "r", 1)]),
    ("deleted keys that return", [(CREATE, "k", 0), (DELETE, "k", 0), (FIND, "k", 1)]),
    ("locks with two owners", [(LOCK, "l", 1), (LOCK, "l", 1, {"client": 1})]),
    ("jobs twice", [(PUSH, "jobs", 1), (POP, "jobs", 1), (POP, "jobs", 1)]),
    ("jobs twice", [(PUSH, "jobs", 1, FAILED), (POP, "jobs", 1), (POP, "jobs", 1)]),
    ("jobs twice", [(PUSH, "jobs", 1, RESENT), (POP, "jobs", 1), (POP, "jobs", 1), (POP, "jobs", 1)]),
    ("jobs never", [(PUSH, "jobs", 1)]),
    ("jobs never", [(PUSH, "jobs", 1), (POP, "jobs", 0, UNSENT)]),
]
UNCERTAIN = [
    ("stale reads", [(WRITE, "r", 1, FAILED), (WRITE, "r", 2), (READ, "r", 1)]),
    ("stale reads", [(WRITE, "r", 1, RESENT), (WRITE, "r", 2), (READ, "r", 1)]),
    ("deleted keys that return", [(CREATE, "k", 0, FAILED), (DELETE, "k", 0), (FIND, "k", 1)]),
    ("jobs twice", [(PUSH, "jobs", 1, RESENT), (POP, "jobs", 1), (POP, "jobs", 1)]),
    ("jobs never", [(PUSH, "jobs", 1), (POP, "jobs", 0, FAILED)]),
    ("jobs never", [(PUSH, "jobs", 1), (PUSH, "jobs", 2), (POP, "jobs", 2, RESENT)]),
]
HARMLESS = [
    [(CREATE, "k", 0, FAILED), (FIND, "k", 0)],
    [(CREATE, "k", 0), (DELETE, "k", 0, FAILED), (FIND, "k", 0)],
    [(CREATE, "k", 0), (DELETE, "k", 0, FAILED), (FIND, "k", 1)],
    [(WRITE, "r", 1), (WRITE, "r", 2, FAILED), (READ, "r", 1), (READ, "r", 2)],
    [(WRITE, "r", 1), (WRITE, "r", 2, {"ended": 99}), (READ, "r", 1)],
    [(WRITE, "r", 1), (READ, "r", 0, FAILED)],
    [(LOCK, "l", 0, FAILED), (LOCK, "l", 1)],
    [(PUSH, "jobs", 1, FAILED)],
]


def test_a_good_history_is_checked_by_every_counter_and_has_no_faults() -> None:
    assert counts(history(*GOOD)) == {}
    assert all(counter(history(*GOOD)).checked for counter in COUNTERS.values())
    assert {what for what, _ in WRONG} == set(COUNTERS)


@pytest.mark.parametrize(("what", "steps"), WRONG)
def test_a_wrong_result_fires_only_its_own_counter(what: str, steps: list[tuple]) -> None:
    assert counts(history(*GOOD, *steps)) == {what: (1, 0)}


@pytest.mark.parametrize(("what", "steps"), UNCERTAIN)
def test_a_result_that_an_unknown_outcome_explains_is_uncertain(what: str, steps: list[tuple]) -> None:
    assert counts(history(*GOOD, *steps)) == {what: (0, 1)}


@pytest.mark.parametrize("steps", HARMLESS)
def test_a_failed_or_concurrent_operation_is_no_fault(steps: list[tuple]) -> None:
    assert counts(history(*GOOD, *steps)) == {}


def test_a_pop_with_an_unknown_outcome_explains_only_one_job() -> None:
    assert counts(history((PUSH, "jobs", 1), (PUSH, "jobs", 2), (POP, "jobs", 0, FAILED))) == {"jobs never": (1, 1)}


def test_the_pause_is_that_of_the_client_that_waits_longest() -> None:
    steady = [Operation(0, WRITE, "a", time, time, time) for time in range(11)]
    paused = [Operation(1, WRITE, "b", time, time, time, is_acknowledged=not 2 < time < 6) for time in range(11)]
    assert longest_pause(steady, 0, 10) == 1
    assert longest_pause(steady + paused, 0, 10) == 4
    assert longest_pause(steady + paused[:3], 0, 10) == 8


def test_the_seed_determines_the_schedule() -> None:
    one, same, other = (schedule(seed, list(FAULTS), 1, quick=False) for seed in (1, 1, 2))
    assert one == same != other
    assert Counter((each.kind, each.offset == 0) for each in one) == {(kind, hit): 1 + hit for kind in FAULTS for hit in (0, 1)}


def test_only_an_error_that_rules_out_the_command_is_a_refusal() -> None:
    demoted = redis.ConnectionError("The previous master is now a slave")
    demoted.__context__ = redis.ReadOnlyError()
    refusals = [demoted, redis.exceptions.ClusterDownError("down"), redis.BusyLoadingError(), redis.ResponseError("NOREPLICAS few")]
    assert all(map(fault_clients.is_refusal, refusals))
    assert not any(map(fault_clients.is_refusal, [redis.TimeoutError(), redis.ConnectionError(), redis.ResponseError("unknown")]))


def test_a_command_that_the_library_sends_again_is_counted_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    def serve() -> None:
        for reply in (b"", b"$1\r\n7\r\n"):
            with listener.accept()[0] as connection:
                connection.recv(1024)
                connection.sendall(reply)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        monkeypatch.setattr(redis.Sentinel, "discover_master", lambda *_: listener.getsockname())
        monkeypatch.setattr(
            redis.connection.AbstractConnection, "on_connect_check_health", lambda self, **_: self._parser.on_connect(self)
        )
        server, sent = Thread(target=serve, daemon=True), Counter[str]()
        server.start()
        with fault_clients.connect([listener.getsockname()[1]], sent) as client:
            client.set_retry(Retry(NoBackoff(), 1))
            client.connection_pool.connection_kwargs["protocol"] = 2
            assert client.lpop("jobs") == b"7"
        server.join()
    assert sent["LPOP"] == 2
