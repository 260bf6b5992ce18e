"""What is sent arrives, or is refused with the right cause."""

from enum import Enum
from typing import Annotated, NamedTuple

import msgspec
import pytest
import pytest_twisted

from hypercache import Message, Request
from hypercache.errors import MessageTooLargeError, RefusedError
from hypercache.wire.kinds import fixed
from tests.framework.custom_links import declared


class Seen(Message, frozen=True):
    text: str


def version(fields, *, nested=False, module="old", **options):
    """Return a request, and a function that makes one. The options are those of the class that has the fields."""
    members = {"NAMESPACE": "versions"}
    if not nested:
        cls = msgspec.defstruct(
            "Ask", fields, bases=(Request,), namespace=members | {"ANSWER": Seen.TYPE}, module=module, **options
        )
        return cls, cls
    inner = msgspec.defstruct("Inner", fields, **options)
    cls = declared("Ask", -1, answer=Seen.TYPE, namespace="versions", module=module, items=dict[str, list[inner | None]])
    return cls, lambda *values: cls({"": [inner(*values)]})


async def ask(links, sent, receiver):
    link, _ = await links.open([Seen], {receiver: lambda _, message: Seen(repr(message))}, callers=[type(sent), Seen])
    return (await link.request(sent)).text


@pytest.mark.parametrize("value", [b"abcdef", b"ab", b""])
@pytest.mark.parametrize("method", ["encode_payload", "encode_frame", "encode_pieces"])
def test_a_fixed_part_of_another_size_is_refused(value, method):
    cls = declared("Fixed", 0x90, fixed("id", 4))
    with pytest.raises(MessageTooLargeError, match=f"Fixed.id has {len(value)} bytes instead of 4"):
        getattr(cls(value), method)()
    assert cls.decode_payload(cls(b"abcd").encode_payload()).id == b"abcd"


A, B = ("a", int), ("b", int)
MISREAD = {
    "swapped": ([A, B], [B, A], {"array_like": True}, {"array_like": True}),
    "inserted": ([A, ("b", int, 2)], [A, ("c", int, 0), ("b", int, 2)], {"array_like": True}, {"array_like": True}),
    "another default": ([A, ("b", int, 2)], [A, ("b", int, 5)], {"omit_defaults": True}, {"omit_defaults": True}),
    "only the sender omits": ([A, ("b", int, 2)], [A, ("b", int, 5)], {"omit_defaults": True}, {}),
}


@pytest.mark.parametrize("nested", [False, True])
@pytest.mark.parametrize("case", MISREAD)
@pytest_twisted.ensureDeferred
async def test_a_change_that_would_turn_one_value_into_another_is_refused(links, case, nested):
    sent, received, sent_options, received_options = MISREAD[case]
    _, make = version(sent, nested=nested, **sent_options)
    with pytest.raises(RefusedError, match=r"does not fit .* the field '\w' (has the position|is left out)"):
        await ask(links, make(1, 2), version(received, nested=nested, **received_options)[0])


@pytest_twisted.ensureDeferred
async def test_swapped_fields_of_a_named_tuple_are_refused(links):
    one, other = NamedTuple("Pair", [A, B]), NamedTuple("Pair", [B, A])
    with pytest.raises(RefusedError, match="has the position of"):
        await ask(links, version([("pair", one)])[0](one(1, 2)), version([("pair", other)])[0])


@pytest_twisted.ensureDeferred
async def test_the_members_of_an_enum_can_be_appended_but_not_reordered(links):
    kind = Enum("Kind", "DEBIT CREDIT")
    debit = version([("kind", kind)])[0](kind.DEBIT)
    assert "DEBIT" in await ask(links, debit, version([("kind", Enum("Kind", "DEBIT CREDIT FEE"))])[0])
    with pytest.raises(RefusedError, match="of an enum has another value"):
        await ask(links, debit, version([("kind", Enum("Kind", "CREDIT DEBIT"))])[0])


@pytest.mark.parametrize("nested", [False, True])
@pytest.mark.parametrize("options", [{"array_like": True}, {"omit_defaults": True}, {}], ids=str)
@pytest_twisted.ensureDeferred
async def test_a_field_with_a_default_can_still_be_appended(links, options, nested):
    _, make = version([A, ("b", int, 2)], nested=nested, **options)
    receiver, _ = version([A, ("b", int, 2), ("c", int, 3)], nested=nested, **options)
    assert "(a=1, b=2, c=3)" in await ask(links, make(1, 2), receiver)


POSITIVE = ("a", Annotated[int, msgspec.Meta(ge=1)])


@pytest.mark.parametrize("nested", [False, True])
@pytest.mark.parametrize(
    ("received", "cause"),
    [
        ([POSITIVE], "Ask is invalid: Expected `int` >= 1"),
        ([POSITIVE, ("b", int, 0)], "Ask is invalid: Expected `int` >= 1"),
        ([("a", str)], "does not fit that of"),
        ([A, B], "does not fit that of"),
    ],
)
@pytest_twisted.ensureDeferred
async def test_an_invalid_value_is_not_reported_as_a_conflict_of_versions(links, received, cause, nested):
    _, make = version([POSITIVE], nested=nested, module="client")
    with pytest.raises(RefusedError, match=cause):
        await ask(links, make(0), version(received, nested=nested, module="server")[0])
