"""Parity of the compiled and Python message codecs: bytes, fields and errors."""

import random
from typing import Any

import pytest

from hypercache.errors import HyperCacheError
from hypercache.wire import SCHEMA, Decoder, Extension, codegen, kinds
from hypercache.wire._named_fields import named_fields
from hypercache.wire.events import Extended
from hypercache.wire.header import frame
from hypercache.wire.message import declare
from hypercache.wire.messages import AppendEntries, Heartbeat, LogEntry


def in_python(cls: Any, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    declare(cls)
    with monkeypatch.context() as patch:
        patch.setattr(codegen, "compiled_layout", lambda *_, **__: None)
        return codegen.compile_codec(cls.__name__, cls.TYPE, cls.PARTS, cls)


def field(part: Any, rng: random.Random) -> Any:
    """Return a random field value, occasionally an invalid one."""
    odd = rng.random() < 0.02
    if isinstance(part, kinds.Number):
        end = 1 << 8 * part.size
        return rng.choice((-1, end, 1 << 64, 0.5)) if odd else rng.choice((0, end - 1, rng.randrange(end)))
    if isinstance(part, kinds.Flag | kinds.TrailingFlag):
        return rng.random() < 0.5
    if isinstance(part, kinds.Fixed):
        return rng.randbytes(part.size + odd)
    if isinstance(part, kinds.Entries):
        return tuple(message(part.entry, rng) for _ in range(rng.randrange(3)))
    size = rng.choice((256, 70_000)) if odd else rng.randrange(9)
    return "aß€"[size % 3] * size if isinstance(part, kinds.Text | kinds.ShortText) else rng.randbytes(size)


def message(cls: Any, rng: random.Random) -> Any:
    return cls(*[field(part, rng) for part in cls.PARTS if part.name])


def outcome(function: Any, *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except HyperCacheError as error:
        return type(error), str(error)


def entries_of(cls: Any) -> list[Any]:
    return [each for part in cls.PARTS if isinstance(part, kinds.Entries) for each in (part.entry, *entries_of(part.entry))]


# Messages with named fields have only one codec (tests/wire/test_named_fields.py).
WITH_PARTS = [cls for cls in SCHEMA if not named_fields(cls)]


@pytest.mark.parametrize(
    "cls", dict.fromkeys(each for cls in WITH_PARTS for each in (cls, *entries_of(cls))), ids=lambda cls: cls.__name__
)
def test_both_encode_and_decode_alike(cls: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    python, rng = in_python(cls, monkeypatch), random.Random(cls.__name__)
    assert cls.LAYOUT is not None
    for _ in range(40):
        made = message(cls, rng)
        payload = outcome(made.encode_payload)
        assert payload == outcome(python["encode_payload"], made)
        assert outcome(made.encode_frame) == outcome(python["encode_frame"], made)
        if isinstance(payload, bytes):
            at = rng.randrange(len(payload) + 1)
            for data in (payload, payload[:at], payload[:at] + rng.randbytes(1) + payload[at + 1 :], payload + b"more"):
                assert outcome(cls.decode_payload, data) == outcome(python["decode_payload"], data)
                assert outcome(cls.read_entry, b"x" + data, 1) == outcome(python["read_entry"], b"x" + data, 1)


def test_frame_scan_stops_before_a_corrupt_or_oversized_frame() -> None:
    declare(Heartbeat)
    beats = [Heartbeat(number, 2, 3) for number in range(3)]
    frames = b"".join(beat.encode_frame() for beat in beats)
    found: list[Any] = []
    assert Heartbeat.LAYOUT.scan(frames[:-1] + b"\xff", 0, 100, found.append) == 2 * len(frames) // 3
    assert found == beats[:2]
    assert Heartbeat.LAYOUT.scan(frames, 0, len(beats[0].encode_payload()) - 1, found.append) == 0


def test_entries_end_with_their_frame() -> None:
    whole = AppendEntries(1, 2, 3, 4, 5, (LogEntry(1, 0, b"data"),))
    numbered = b"\1\0\0\0\7" + whole.encode_payload()
    decoder = Decoder(SCHEMA)
    decoder.extended = decoder.authenticated = True
    events = decoder.feed(b"".join(frame(2, AppendEntries.TYPE, each) for each in (numbered, numbered[:-1], numbered)))
    assert events[0] == Extended(whole, Extension(7), len(numbered))
    assert [type(each).__name__ for each in events[1:]] == ["Malformed", "Broken"]
