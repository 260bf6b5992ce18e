"""Ack requests (prompts): a replica may delay acks unless the sender requests one."""

from types import SimpleNamespace
from typing import Any

import pytest

from hypercache.changes.apply import DONE, RETRY_LATER
from hypercache.changes.record_batches import PROMPT
from hypercache.replication.stream.handler import ReplicateHandler
from hypercache.wire import Extension, Operation
from hypercache.wire.messages import ReplicateData, ReplicateResponse
from tests.changes.pipes import opened
from tests.replication.stream.feeds import LATER, Source

NUMBER = 900


def prompts(source: Source) -> list[bytes]:
    return [event.message.value for event in opened(source.feed.next_prompt(NUMBER))]


def test_prompt_is_sent_only_if_a_caller_waits_for_unacked_changes() -> None:
    source = Source()
    source.feed.prompt()
    assert prompts(source) == []
    source.store.put(b"k", b"v")
    source.produce()
    assert prompts(source) == []
    source.feed.prompt()
    assert prompts(source) == [PROMPT]
    assert prompts(source) == []


def test_prompt_is_sent_when_the_window_fills() -> None:
    source = Source(window_count=1)
    source.store.put(b"k", b"v")
    source.produce()
    assert prompts(source) == [PROMPT]


@pytest.mark.parametrize("answer", [DONE, LATER])
def test_a_prompt_is_never_sent_again(answer: ReplicateResponse) -> None:
    source = Source()
    source.store.put(b"k", b"v")
    source.produce()
    source.feed.prompt()
    assert prompts(source) == [PROMPT]
    source.answer(first=1)
    source.answer(answer)
    assert source.feed.is_in_sync
    assert not source.feed.failures


@pytest.mark.parametrize(
    ("answer", "value", "extension", "stream", "waits"),
    [
        (DONE, b"v", Extension(7), None, 1),
        (DONE, PROMPT, Extension(7), None, 0),
        (DONE, b"v", None, None, 0),
        (DONE, b"v", Extension(7), object(), 0),
        (RETRY_LATER, b"v", Extension(7), None, 0),
    ],
    ids=["plain", "prompt", "base peer", "stream", "not done"],
)
def test_only_unrequested_success_acks_are_delayed(
    answer: ReplicateResponse, value: bytes, extension: Extension | None, stream: object, waits: int
) -> None:
    def apply(*_: Any, **__: Any) -> ReplicateResponse:
        return answer

    applier: Any = SimpleNamespace(apply=apply, keyspace=None)
    link = SimpleNamespace(outgoing=SimpleNamespace(patient=0), member=True)
    context: Any = SimpleNamespace(extension=extension, stream=stream, link=link, now_ms=0)
    assert (
        ReplicateHandler(applier, lambda *_: answer).handle(context, ReplicateData(Operation.RECORDS, 0, "default", b"", value))
        is answer
    )
    assert link.outgoing.patient == waits
