"""What a plug-in can do with a collection does not depend on its size, and includes what it could do with the stored object."""

from collections import deque
from collections.abc import Iterator, Mapping, MutableSequence, Sequence
from copy import copy, deepcopy
from random import Random
from typing import TYPE_CHECKING, Any, Final

import pytest

from hypercache.plugin_loader.command_store import CommandStore
from hypercache.values import type_of
from hypercache.values.encoding_limits import Packing
from hypercache.values.expiring_hashes import ExpiringHash
from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.overlays import Overlay
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet
from hypercache.values.streams import Stream
from tests.plugins.test_unstored_changes import new_stream, words
from tests.resp.exchange import NOW_MS, EngineClient

if TYPE_CHECKING:
    from collections.abc import Callable

_NAMES: Final = {each.__name__: each for each in (Hash, List, Set, SortedSet, Stream, Packing, Random, deque, copy, deepcopy)} | {
    "ExpiringHash": ExpiringHash,
    "Mapping": Mapping,
    "MutableSequence": MutableSequence,
    "Sequence": Sequence,
    "w": b"word 1",
    "x": b"x",
}
_ALL: Final = "len(v); bool(v); v.size > 0; isinstance(v, (Hash, List, Set, SortedSet, Stream)); len(deepcopy(v)) > 0"
_SEQUENCE: Final = (
    "v[-1]; v[0]; v[-2]; v[9999]; v[-9999]; v[1:3]; v[::-2]; v[-2:]; reversed(v); v.index(w); v.index(x); v.count(w); w in v; "
    "x in v; Random(1).sample(v, 2); Random(1).choice(v); isinstance(v, Sequence); copy(v)"
)
_MAPPING: Final = (
    "v[w]; v[x]; v.get(x, 1); dict(v); v.copy(); v | {x: 1}; {x: 1} | v; v == dict(v); reversed(v); reversed(v.items()); "
    "reversed(v.values()); v.keys() & {w}; v.keys()[-1]; v.keys().scan(0, 2); next(v.items()); next(v.values()); len(v.items()); "
    "isinstance(v, dict); isinstance(v, Mapping); v.pop(w); v.popitem(); v.clear(); v.discard(w); repr(v)[0] == '{' or 1/0"
)
_HASH: Final = (
    f"{_MAPPING}; v.fields[-1]; v.fields[1:3]; v.fields.scan(0, 2); v.setdefault(x, x); v.update({{x: x}}); v.put(x, x); "
    "isinstance(v, ExpiringHash); v.amend(w, x)"
)
_SET: Final = (
    f"{_SEQUENCE}; v.add(x); v.remove(w); v.remove(x); v.is_intset(Packing()); v.has_canonical_encoding; v.scan(0, 2); "
    "v.says_its_encoding"
)
_LIST: Final = (
    f"{_SEQUENCE}; v == deque(v); v == list(v); v < deque([x]); v + deque([x]); v * 2; v.maxlen; v.append(x); v.appendleft(x); "
    "v.extend([x, w]); v.extendleft([x, w]); v.pop(); v.popleft(); v.insert(1, x); v.insert(-1, x); v.remove(w); v.rotate(); "
    "v.rotate(-2); v.reverse(); v.clear(); v.__setitem__(-1, x); v.__delitem__(-2); v.cut(1, 3); isinstance(v, MutableSequence); "
    "v.__imul__(2); v.__imul__(0); v.put_beside(w, x, before=True)"
)
_SORTED_SET: Final = (
    f"{_MAPPING}; v.members[-1]; v.members[:2]; v.order[-1]; v.order[::-1]; v.order[::2]; v.order[2:0:-1]; v.order[2:1]; "
    "v.order.bisect_left((1.5, x)); v.order.index((1.0, w)); v.order.islice(1, 3); reversed(v.order); v.between(1, 3); v.rank(w)"
)
_CASES: Final[dict[str, tuple[Callable[[list[bytes]], Any], str]]] = {
    "set": (Set, _SET),
    "list": (List, _LIST),
    "hash": (lambda members: Hash((each, each) for each in members), _HASH),
    "expiring hash": (
        lambda members: ExpiringHash(((each, each) for each in members), {members[1]: NOW_MS + 5}),
        f"{_HASH}; v.soonest; v.deadlines.copy(); v.persist(w); v.due(1 << 50); v.expire(1 << 50)",
    ),
    "sorted set": (lambda members: SortedSet((each, float(number)) for number, each in enumerate(members)), _SORTED_SET),
    "stream": (lambda members: new_stream(len(members)), "v.first_id; v.last_id; v.groups.copy(); v.delete((1, 0))"),
}


def plain(value: Any) -> Any:
    if isinstance(value, Stream):
        return type_of(value).encode(value)
    if hasattr(value, "items"):
        return list(value.items())
    return list(value) if isinstance(value, Iterator | Sequence) or hasattr(value, "cut") else value


def outcome(expression: str, value: Any) -> Any:
    """Return the result of an expression and the value after it, or None if the value's class does not support the expression."""
    try:
        result = plain(eval(expression, {**_NAMES, "v": value}))
    except AttributeError, TypeError, ZeroDivisionError:
        return None
    except (LookupError, ValueError) as error:
        result = type(error)
    return result, plain(value)


@pytest.mark.medium
@pytest.mark.parametrize("size", [3, 120, 600])
@pytest.mark.parametrize("kind", _CASES)
def test_lent_collection_has_the_operations_of_the_stored_one(kind: str, size: int) -> None:
    make, expressions = _CASES[kind]
    client, differences = EngineClient(), []
    store = client.session.store
    for expression in f"{_ALL}; {expressions}".split("; "):
        store.put(b"lent", make(words(size)))
        store.put(b"stored", make(words(size)))
        lent = CommandStore(store, "", client.server, client.server.table.find(b"get"), [b"GET", b"lent"]).get(b"lent")
        assert size < 600 or isinstance(lent, Overlay)
        # The stored object is of a compiled class if it is large. The Python class counts too, because it depends on settings.
        expected = outcome(expression, make(words(size))) or outcome(expression, store.get(b"stored"))
        if expected is not None and outcome(expression, lent) != expected:
            differences.append(expression)
        assert plain(store.get(b"lent")) == plain(make(words(size))), expression
    assert differences == []


@pytest.mark.parametrize("expression", ["v.pop()", "v.rotate(3)", "v.insert(5, x)", "v.remove(w)", "v.reverse()", "v.append(x)"])
def test_deque_operations_on_a_large_list_are_stored(expression: str) -> None:
    client, expected = EngineClient(), deque(words(600))
    client.session.store.put(b"k", List(expected))
    view = CommandStore(client.session.store, "", client.server, client.server.table.find(b"get"), [b"GET", b"k"])
    lent = view.own(b"k")
    for value in (lent, expected):
        outcome(expression, value)
    view.replace(b"k", lent)
    assert list(client.session.store.get(b"k")) == list(expected)
