"""Finding reply boundaries in a RESP byte stream."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hypercache.errors import MalformedMessageError
from hypercache.resp import replies
from hypercache.resp.reply_scanner import elements, reply_end, split_replies

_SCALARS = st.one_of(
    st.binary(max_size=20).map(replies.bulk),
    st.integers(-(1 << 63), 1 << 63).map(replies.integer),
    st.sampled_from(
        [
            replies.OK,
            replies.nil(2),
            replies.nil(3),
            b"*-1\r\n",
            b"#t\r\n",
            b",1.5\r\n",
            b"(123\r\n",
            b"=7\r\ntxt:a\r\n\r\n",
        ]
    ),
    st.text(st.characters(min_codepoint=32, max_codepoint=126), max_size=20).map(lambda text: replies.error(f"ERR {text}")),
)
REPLIES = st.recursive(
    _SCALARS,
    lambda inner: st.one_of(
        st.lists(inner, max_size=4).map(replies.array),
        st.lists(inner, max_size=4).map(lambda items: replies.set_of(3, items)),
        st.lists(st.tuples(inner, inner), max_size=3).map(lambda pairs: replies.mapping(3, pairs)),
        st.lists(inner, max_size=3).map(lambda items: replies.push(3, items)),
    ),
    max_leaves=12,
)


@pytest.mark.medium
@given(st.lists(REPLIES, min_size=1, max_size=8))
def test_concatenated_replies_are_split_at_their_boundaries(each: list[bytes]) -> None:
    assert split_replies(b"".join(each), len(each)) == each


@given(st.lists(st.binary(max_size=1100), min_size=1, max_size=8), st.integers(-3, 0))
def test_truncated_or_miscounted_bulk_strings_are_detected(values: list[bytes], cut: int) -> None:
    each = [replies.bulk(value) for value in values]
    data = b"".join(each)
    assert split_replies(data, len(each)) == each
    wrong = [(data, len(each) + 1), (data, len(each) - 1)]
    if cut:
        wrong.append((data[: len(data) + cut], len(each)))
    for received, count in wrong:
        with pytest.raises(MalformedMessageError):
            split_replies(received, count)


@pytest.mark.medium
@given(st.lists(REPLIES, max_size=8))
def test_array_elements_round_trip(each: list[bytes]) -> None:
    assert elements(replies.array(each)) == each


@pytest.mark.medium
@given(REPLIES, st.data())
def test_truncated_reply_is_refused(reply: bytes, data: st.DataObject) -> None:
    cut = data.draw(st.integers(0, len(reply) - 1))
    with pytest.raises(MalformedMessageError):
        split_replies(reply[:cut], 1)


@given(st.binary(max_size=64), st.integers(1, 4))
def test_arbitrary_bytes_are_split_or_refused_as_malformed(data: bytes, count: int) -> None:
    try:
        found = split_replies(data, count)
    except MalformedMessageError:
        return
    assert b"".join(found) == data


def test_trailing_bytes_are_refused() -> None:
    for count in (1, 2):
        with pytest.raises(MalformedMessageError):
            split_replies(replies.OK * count + b"+", count)


def test_a_map_with_attributes_counts_both() -> None:
    reply = b"|1\r\n+a\r\n+b\r\n%1\r\n+c\r\n:1\r\n"
    assert reply_end(reply, 0) == len(reply)


@pytest.mark.parametrize("sizes", [(), (0,), (1, 1023, 1024, 5000, 0)])
def test_array_of_bulk_strings_equals_its_encoded_elements(sizes: tuple[int, ...]) -> None:
    values = [bytes(size) for size in sizes]
    assert replies.bulks(values) == replies.array([replies.bulk(value) for value in values])
