"""Fragmentation and reassembly of messages larger than a frame."""

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hypercache.errors import MalformedMessageError
from hypercache.limits import MIB, TRANSFER_MAX_BYTES
from hypercache.roles.process.resources import resident_bytes
from hypercache.wire import Decoder, Extension, More
from hypercache.wire.events import PartArrived
from hypercache.wire.extension import Part, Trace, encode_extension
from hypercache.wire.header import EXTENDED_VERSION, frame
from hypercache.wire.inspector import Inspection
from hypercache.wire.messages import ReplicateData
from hypercache.wire.parts import Assembly, Pieces, _uninitialized_bytes, cut
from tests.wire.extensions import extensions

TYPE = ReplicateData.TYPE


def arrive(payloads: list[bytes]) -> list[PartArrived]:
    decoder = Decoder()
    decoder.extended = True
    events = decoder.feed(b"".join(frame(EXTENDED_VERSION, TYPE, payload) for payload in payloads))
    assert all(isinstance(event, PartArrived) for event in events)
    return events  # type: ignore[return-value]


def part_of(event: PartArrived) -> Part:
    assert event.extension.more is not None
    assert event.extension.more.part is not None
    return event.extension.more.part


@given(extension=extensions, body=st.binary(min_size=1, max_size=300), part_bytes=st.integers(1, 400), split=st.integers(0, 300))
def test_fragmented_message_is_reassembled_with_its_extension(
    extension: Extension, body: bytes, part_bytes: int, split: int
) -> None:
    plain = Extension(extension.exchange, extension.reply, extension.stream, extension.stamp, extension.trace, more=extension.more)
    arrived = arrive(list(cut(Pieces(encode_extension(plain, b""), body[:split], body[split:]), 7, 3, part_bytes)))
    # The data before the last piece gets its own fragment if it fits into one.
    head = min(split, len(body)) if split <= part_bytes else 0
    assert len(arrived) == bool(head) + -(-(len(body) - head) // part_bytes)
    assembly = Assembly(TYPE, arrived[0].extension)
    *begun, whole = [assembly.add(event.type, part_of(event), event.body) for event in arrived]
    assert begun == [None] * (len(arrived) - 1)
    assert whole is not None
    assert b"".join(whole) == body
    assert all(event.extension.stream == 3 for event in arrived)
    own = plain.more or More()
    more = More(own.version_vector, own.retry_after, own.view, own.follows)
    told = Extension(plain.exchange, plain.reply, 0, plain.stamp, plain.trace, more=None if more == More() else more)
    assert assembly.extension == told


def test_reassembled_value_is_not_copied() -> None:
    message = ReplicateData(1, 0, "default", b"key", b"v" * 1000)
    arrived = arrive(list(cut(Pieces(encode_extension(Extension(1), b""), *message.encode_pieces()), 7, 3, 300)))
    assembly = Assembly(TYPE, arrived[0].extension)
    *_, whole = [assembly.add(event.type, part_of(event), event.body) for event in arrived]
    assert whole is not None
    found = ReplicateData.decode_pieces(whole)
    assert found == message
    assert found.value is whole[1]


def test_reassembly_allocates_the_message_once() -> None:
    size = 1 << 20
    arrived = arrive(list(cut(Pieces(encode_extension(Extension(1), b""), bytes(size)), 7, 3, 1000)))
    assembly, tenths = Assembly(TYPE, arrived[0].extension), set()
    tracemalloc.start()
    for event in arrived:
        whole = assembly.add(event.type, part_of(event), event.body)
        tenths.update(round(10 * each / size) for each in tracemalloc.get_traced_memory())
    tracemalloc.stop()
    assert (tenths, b"".join(whole)) == ({10}, bytes(size))


def test_an_announced_size_is_not_resident() -> None:
    part, assemblies = Part(7, 0, 16 * MIB), []
    # This leaves free blocks in the heap, which `calloc` would clear. The first allocation raises the threshold for `mmap`.
    assert bytes(20 * MIB)
    blocks = [_uninitialized_bytes(None, 17 * MIB) for _ in range(20)][1::2]
    before = resident_bytes()
    for _ in blocks:
        assemblies.append(Assembly(TYPE, Extension(more=More(part=part))))
        assemblies[-1].add(TYPE, part, b"first")
    assert resident_bytes() - before < len(blocks) * part.total // 4


def parts(body: bytes = b"abcdef") -> list[PartArrived]:
    return arrive(list(cut(Pieces(encode_extension(Extension(1), body)), 7, 3, 2)))


@pytest.mark.parametrize("order", [(0, 2), (0, 1, 1), (0, 0)])
def test_out_of_order_fragment_is_malformed(order: tuple[int, ...]) -> None:
    arrived = parts()
    assembly = Assembly(TYPE, arrived[0].extension)
    for place in order[:-1]:
        assembly.add(TYPE, part_of(arrived[place]), arrived[place].body)
    last = arrived[order[-1]]
    with pytest.raises(MalformedMessageError):
        assembly.add(TYPE, part_of(last), last.body)


@pytest.mark.parametrize(("part", "body"), [(Part(1, 0, 4), b"12345"), (Part(1, 0, 4), b"")])
def test_empty_or_oversized_fragment_is_malformed(part: Part, body: bytes) -> None:
    with pytest.raises(MalformedMessageError):
        Assembly(TYPE, Extension(more=More(part=part))).add(TYPE, part, body)


@pytest.mark.parametrize("part", [Part(1, 2, 4), Part(1, 0, 0), Part(1, 0, TRANSFER_MAX_BYTES + 1)])
def test_first_fragment_needs_offset_0_and_a_valid_total(part: Part) -> None:
    with pytest.raises(MalformedMessageError):
        Assembly(TYPE, Extension(more=More(part=part)))


def test_a_trace_of_seventeen_hops_is_refused_in_parts_too() -> None:
    trace = Trace(bytes(16), bytes(16), 0, tuple(range(17)))
    payload = next(cut(Pieces(encode_extension(Extension(1, trace=trace), b"abcd")), 1, 3, 2))
    decoder = Decoder()
    decoder.extended = True
    (event,) = decoder.feed(frame(EXTENDED_VERSION, TYPE, payload))
    assert not isinstance(event, PartArrived)


def test_inspector_shows_the_fragment_fields() -> None:
    payload = next(cut(Pieces(encode_extension(Extension(1), b"abcdef")), 7, 3, 4))
    (row,) = Inspection([frame(EXTENDED_VERSION, TYPE, payload)]).rows()
    assert row["extension"]["more"]["part"] == {"transfer": 7, "offset": 0, "total": 6}
    assert row["fields"] == {"payload": b"abcd".hex()}
