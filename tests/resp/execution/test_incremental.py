"""Incremental execution of slow commands: other clients are served between steps, and the reply is unchanged."""

import random
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.task import Clock

from hypercache.limits import WORK_AT_ONCE_BYTES
from hypercache.resp.execution.incremental import StepScheduler
from hypercache.resp.reply_scanner import elements
from tests.resp.exchange import EngineClient
from tests.resp.execution.test_engine_parity import PythonClient

if TYPE_CHECKING:
    from collections.abc import Callable

KEYS_COUNT = 20_000
LONG = 2 * WORK_AT_ONCE_BYTES
TICK_SECONDS = 0.0002
"""Simulated duration of one step; several steps fit in one iteration."""


class Reactor(Clock):
    """Fake clock that queues thread calls until the test runs them."""

    def __init__(self) -> None:
        super().__init__()
        self.works: list[tuple[Callable[..., Any], tuple[Any, ...]]] = []

    def callInThread(self, function: Callable[..., Any], *arguments: Any) -> None:
        self.works.append((function, arguments))

    def callFromThread(self, function: Callable[..., Any], *arguments: Any) -> None:
        function(*arguments)

    def work(self) -> None:
        """Run the queued thread calls."""
        works, self.works = self.works, []
        for function, arguments in works:
            function(*arguments)


class Patient:
    """A node and a client that waits for delayed replies."""

    def __init__(self, kind: type[EngineClient] = EngineClient) -> None:
        self.client = kind()
        self.reactor = Reactor()
        self._seconds = 0.0
        self.client.server.local.steps = StepScheduler(self.reactor, self._timer)
        self.turns = 0

    def _timer(self) -> float:
        self._seconds += TICK_SECONDS
        return self._seconds

    def run(self, *words: Any, meanwhile: Callable[[], object] = lambda: None) -> bytes:
        """Run a command to completion, calling `meanwhile` in each iteration, and return the reply."""
        reply = self.client.run(*words)
        while not reply:
            meanwhile()
            self.turns += 1
            assert self.turns < 10_000
            self.reactor.work()
            self.reactor.advance(1)
            reply = self.client.raw(b"")
        assert not self.client.failures
        return reply


@pytest.fixture(params=[EngineClient, PythonClient])
def patient(request: pytest.FixtureRequest) -> Patient:
    return Patient(request.param)


def fill(patient: Patient) -> set[bytes]:
    """Write many keys and return their RESP encodings."""
    keys = [b"%d" % number for number in range(KEYS_COUNT)]
    for key in keys:
        patient.client.session.store.put(key, b"v")
    return {b"$%d\r\n%b\r\n" % (len(key), key) for key in keys}


def test_keys_runs_incrementally_and_returns_each_stable_key_once(patient: Patient) -> None:
    keys = fill(patient)
    store = patient.client.session.store
    numbers = iter(range(KEYS_COUNT))

    def meanwhile() -> None:
        store.delete(b"%d" % next(numbers))
        store.put(b"new %d" % next(numbers), b"v")

    found = elements(patient.run("keys", "*", meanwhile=meanwhile))
    assert patient.turns > 5
    assert len(found) == len(set(found))
    gone = {b"$%d\r\n%b\r\n" % (len(key), key) for key in map(b"%d".__mod__, range(2 * patient.turns))}
    assert keys - gone <= set(found)
    assert {each for each in found if b"new" not in each} <= keys


def test_scan_with_a_huge_count_runs_incrementally(patient: Patient) -> None:
    keys = fill(patient)
    cursor, found = elements(patient.run("scan", 0, "count", 10 * KEYS_COUNT))
    assert (cursor, set(elements(found))) == (b"$1\r\n0\r\n", keys)
    assert patient.turns > 5


def test_few_keys_are_answered_at_once(patient: Patient) -> None:
    patient.client.run("set", "a", 1)
    assert patient.client.run("keys", "*") == b"*1\r\n$1\r\na\r\n"


def test_a_transaction_lists_keys_at_once(patient: Patient) -> None:
    keys = fill(patient)
    for words in (["multi"], ["keys", "*"]):
        patient.client.run(*words)
    (found,) = elements(patient.client.run("exec"))
    assert set(elements(found)) == keys


def test_clients_share_steps_and_a_closed_client_gets_none(patient: Patient) -> None:
    keys = fill(patient)
    node, other = patient.client, Patient()
    other.client.server = node.server
    other.client.keyspace = node.keyspace
    other.client.connect()
    assert not node.run("keys", "*")
    assert not other.client.run("keys", "*")
    node.session.closing = True
    for _ in range(KEYS_COUNT):
        patient.reactor.advance(1)
    assert set(elements(other.client.raw(b""))) == keys
    assert not patient.reactor.getDelayedCalls()


def test_argument_error_is_returned_immediately(patient: Patient) -> None:
    assert patient.client.run("scan", 0, "count", "x") == b"-ERR value is not an integer or out of range\r\n"


def bits_of(*texts: bytes) -> int:
    number = 0
    for text in texts:
        number ^= int.from_bytes(text.ljust(LONG, b"\0"), "big")
    return number


def test_threaded_bitop_uses_the_values_current_at_completion(patient: Patient) -> None:
    rng = random.Random(1)
    first, second, changed = rng.randbytes(LONG), rng.randbytes(LONG - 5), rng.randbytes(LONG)
    store = patient.client.session.store
    for key, value in ((b"a", first), (b"b", second)):
        store.put(key, value)
    changes = iter([lambda: store.put(b"a", changed), lambda: store.patch(b"b", 7, b"patched", ())])

    def meanwhile() -> None:
        next(changes, lambda: None)()

    assert patient.run("bitop", "xor", "to", "a", "b", meanwhile=meanwhile) == b":%d\r\n" % LONG
    assert patient.turns == 3
    now = store.get(b"b")
    assert now is not None
    assert now[7:14] == b"patched"
    assert int.from_bytes(store.get(b"to") or b"", "big") == bits_of(changed, now)


def test_bitop_completes_on_constantly_changing_strings(patient: Patient) -> None:
    store = patient.client.session.store
    store.put(b"a", bytes(LONG))
    numbers = iter(range(255))
    reply = patient.run("bitop", "not", "to", "a", meanwhile=lambda: store.put(b"a", bytes((next(numbers),)) * LONG))
    assert reply == b":%d\r\n" % LONG
    assert store.get(b"to") == bytes((255 - (patient.turns - 1),)) * LONG


def test_bits_of_a_long_string_are_counted_and_found_in_a_thread(patient: Patient) -> None:
    patient.client.session.store.put(b"a", bytes(LONG) + b"\x10" + bytes(LONG))
    assert patient.run("bitcount", "a") == b":1\r\n"
    assert patient.run("bitpos", "a", 1) == b":%d\r\n" % (LONG * 8 + 3)
    assert patient.run("bitpos", "a", 1, LONG + 1) == b":-1\r\n"
    assert patient.turns == 3


def test_large_getrange_runs_incrementally(patient: Patient) -> None:
    value = random.Random(1).randbytes(8 * LONG)
    patient.client.session.store.put(b"a", value)
    assert patient.run("getrange", "a", 5, -3) == b"$%d\r\n%b\r\n" % (len(value) - 7, value[5:-2])
    assert patient.turns > 1


def test_thread_failure_becomes_an_error_reply(patient: Patient, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise MemoryError

    monkeypatch.setattr("hypercache.resp.commands.types.bitmaps.count_ones", fail)
    patient.client.session.store.put(b"a", bytes(LONG))
    assert patient.client.run("bitcount", "a") == b""
    patient.reactor.work()
    assert patient.client.raw(b"").startswith(b"-ERR internal error")
    assert [type(each) for each in patient.client.failures] == [MemoryError]
