"""Write handler of a storage node: accepted and rejected changes, and when it acks."""

from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from zope.interface.verify import verifyObject

from hypercache.changes.message_builder import FLUSH_COMMAND
from hypercache.errors import BackendRefusedError, BackendUnavailableError
from hypercache.interfaces import IMessageHandler
from hypercache.limits import MIB
from hypercache.storage_tier.server.units import UnitHandler
from hypercache.wire import Extension, More, Operation, Status
from hypercache.wire.messages import ReplicateData
from tests.storage_tier.nodes import NOW_MS, StorageNode

STAMP = NOW_MS << 80 | 7
SECOND = 10**9


@pytest.fixture
def storage() -> StorageNode:
    return StorageNode(Clock())


def tell(storage: StorageNode, operation: int, key: bytes, value: bytes = b"", ttl: int = 0, stamp: int = STAMP) -> list[Any]:
    """Send a change as a member. Return the list that receives the response status."""
    message = ReplicateData(operation, ttl, "", key, value)
    answer = storage.intake.apply(message, Extension(1, stamp=stamp), NOW_MS)
    answers: list[Any] = []
    if isinstance(answer, Deferred):
        answer.addCallback(lambda response: answers.append(response.status))
    else:
        answers.append(answer.status)
    return answers


def test_read_handler_provides_its_interface(storage: StorageNode) -> None:
    assert verifyObject(IMessageHandler, storage.serving)


def test_changes_of_one_read_are_written_together_and_acked_once_stored(storage: StorageNode) -> None:
    storage.backend.held = []
    answers = [tell(storage, Operation.SET, b"%d" % number, b"v") for number in range(50)]
    answers.append(tell(storage, Operation.DELETE, b"0", stamp=STAMP + 1))
    storage.intake.schedule_flush()
    assert answers == [[]] * 51
    flushed: list[Any] = []
    storage.intake.flush().addCallback(flushed.append)
    assert not flushed
    storage.backend.release()
    assert storage.backend.writes == [51]
    assert answers == [[Status.SUCCESS]] * 51
    assert flushed
    assert storage.intake.records == 51


def test_a_long_read_is_written_in_batches(storage: StorageNode) -> None:
    for number in range(250):
        tell(storage, Operation.SET, b"%d" % number, b"v")
    assert storage.backend.writes == [100, 100]
    storage.intake.schedule_flush()
    assert storage.backend.writes == [100, 100, 50]


def test_deadlines_count_from_the_stamp(storage: StorageNode) -> None:
    tell(storage, Operation.SET, b"k", b"v", ttl=5 * SECOND + 1, stamp=(NOW_MS - 1000) << 80)
    storage.intake.schedule_flush()
    assert storage.backend.records["default", b"k"].deadline == NOW_MS - 1000 + 5001


def test_flush_sets_a_floor_after_earlier_changes(storage: StorageNode) -> None:
    told = tell(storage, Operation.SET, b"k", b"v")
    assert tell(storage, Operation.APPLY, b"", FLUSH_COMMAND, stamp=STAMP + 5) == [Status.SUCCESS]
    assert told == [Status.SUCCESS]
    assert storage.backend.known_floors == {"default": STAMP + 5}


def test_eviction_is_not_stored_as_a_deletion(storage: StorageNode) -> None:
    message = ReplicateData(Operation.DELETE, 0, "", b"k", b"")
    extension = Extension(1, stamp=STAMP + 1, more=More(follows=STAMP))
    answer: Any = storage.intake.apply(message, extension, NOW_MS)
    assert answer.status == Status.SUCCESS
    storage.intake.schedule_flush()
    assert storage.backend.records == {}


def test_partial_changes_are_not_accepted(storage: StorageNode) -> None:
    assert tell(storage, Operation.EXPIRE, b"k", ttl=SECOND) == [Status.RETRY_LATER]
    assert tell(storage, Operation.APPLY, b"k", b"*1\r\n$4\r\nINCR\r\n") == [Status.ERROR]
    assert tell(storage, 9, b"k") == [Status.ERROR]


def test_non_members_and_unstamped_changes_are_rejected(storage: StorageNode) -> None:
    message = ReplicateData(Operation.SET, 0, "", b"k", b"v")
    for extension, member in ((None, True), (Extension(1), True), (Extension(1, stamp=STAMP), False)):
        context: Any = SimpleNamespace(link=SimpleNamespace(member=member), extension=extension, stream=None, now_ms=NOW_MS)
        answer = UnitHandler(storage.intake).handle(context, message)
        assert answer.status == Status.ERROR
    storage.intake.schedule_flush()
    assert storage.backend.writes == []


def test_stamp_far_ahead_is_written_unless_no_clock_can_have_issued_it(storage: StorageNode) -> None:
    answers = tell(storage, Operation.SET, b"k", b"v", stamp=(NOW_MS + 3_600_000) << 80)
    storage.intake.schedule_flush()
    assert answers == [Status.SUCCESS]
    assert tell(storage, Operation.SET, b"k", b"v", stamp=1 << 127) == [Status.ERROR]


@pytest.mark.parametrize(
    ("fault", "status"), [(BackendUnavailableError("away"), Status.RETRY_LATER), (BackendRefusedError("no rights"), Status.ERROR)]
)
def test_backend_errors_are_reported_to_the_sender(storage: StorageNode, fault: Exception, status: Status) -> None:
    storage.backend.fault = fault
    told = tell(storage, Operation.SET, b"k", b"v")
    storage.intake.schedule_flush()
    assert told == [status]
    assert tell(storage, Operation.APPLY, b"", FLUSH_COMMAND) == [status]
    assert storage.intake.records == 0
    assert storage.intake.put_off == 1


def test_a_change_that_does_not_fit_is_retried(storage: StorageNode) -> None:
    storage.intake.memory.fits = (5 * MIB).__ge__
    storage.backend.held = []
    first = tell(storage, Operation.SET, b"a", bytes(2 * MIB))
    storage.intake.schedule_flush()
    assert tell(storage, Operation.SET, b"b", bytes(2 * MIB)) == [Status.RETRY_LATER]
    storage.backend.release()
    assert (first, storage.intake.held_bytes) == ([Status.SUCCESS], 0)
