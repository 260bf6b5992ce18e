"""Random schedules for a primary and its replicas: writes, delayed or lost messages, and broken links."""

from typing import TYPE_CHECKING, Any

from hypothesis import strategies as st

from hypercache.limits import DELTA_VALUE_MIN_BYTES
from tests.changes.pipes import Pipe, PureNode, commands, settle

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.changes.merge import ConflictResolver

PRIMARY = st.just(0)
KEYS = st.sampled_from([b"a", b"b", b"c"])
COMMANDS = st.one_of(
    st.tuples(st.just(b"SETBIT"), st.integers(0, 70_000).map(b"%d".__mod__), st.sampled_from([b"0", b"1"])),
    st.tuples(st.just(b"SETRANGE"), st.integers(0, 9_000).map(b"%d".__mod__), st.binary(max_size=5)),
    st.tuples(st.just(b"APPEND"), st.binary(max_size=5)),
    st.tuples(st.just(b"BITFIELD"), st.just(b"INCRBY"), st.just(b"u8"), st.just(b"16"), st.integers(-300, 300).map(b"%d".__mod__)),
)


def steps(nodes: int) -> st.SearchStrategy[list[tuple[Any, ...]]]:
    pipe = st.integers(0, nodes - 2)
    return st.lists(
        st.one_of(
            st.tuples(st.just("put"), PRIMARY, KEYS, st.integers(0, 99)),
            st.tuples(st.just("put for a while"), PRIMARY, KEYS, st.integers(5_000, 9_000)),
            st.tuples(st.just("delete"), PRIMARY, KEYS),
            st.tuples(st.just("expire"), PRIMARY, KEYS, st.integers(5_000, 9_000)),
            st.tuples(st.just("persist"), PRIMARY, KEYS),
            st.tuples(st.just("flush"), PRIMARY),
            st.tuples(st.just("wait"), st.integers(0, nodes - 1)),
            *[
                st.tuples(st.just(what), pipe)
                for what in ("produce", "apply", "apply", "answer", "answer", "lose", "double", "reorder")
            ],
        ),
        max_size=60,
    )


def changes_of_a_long_value(nodes: int) -> st.SearchStrategy[list[tuple[Any, ...]]]:
    """Scripts that replicate one large value to all nodes, then mostly make small changes to it."""
    pipes = nodes - 1
    moves = [(what, number) for number in range(pipes) for what in ("produce", "apply", "answer")]
    begun = [("put much", 0, b"a", 0), *moves, ("put much", 0, b"a", 1), *moves, *moves]
    change = st.tuples(st.just("change"), PRIMARY, st.just(b"a"), COMMANDS)
    pipe = st.integers(0, pipes - 1)
    move = st.tuples(st.sampled_from(("produce", "apply", "apply", "answer", "answer", "double", "reorder")), pipe)
    rare = st.one_of(
        st.tuples(st.just("put much"), PRIMARY, st.just(b"a"), st.integers(0, 99)),
        st.tuples(st.just("put"), PRIMARY, st.just(b"a"), st.integers(0, 99)),
        st.tuples(st.just("delete"), PRIMARY, st.just(b"a")),
        st.tuples(st.just("expire"), PRIMARY, st.just(b"a"), st.integers(5_000, 9_000)),
        st.tuples(st.just("wait"), st.integers(0, nodes - 1)),
        st.tuples(st.just("lose"), pipe),
    )
    told = st.tuples(change, st.tuples(st.just("produce"), pipe))
    parts = st.lists(st.one_of(told, told, st.tuples(change), st.tuples(move), st.tuples(move), st.tuples(rare)), max_size=40)
    return parts.map(lambda script: [*begun, *(step for part in script for step in part)])


def do(step: tuple[Any, ...], nodes: list[PureNode], pipes: list[Pipe]) -> None:
    what, number, *arguments = step
    if what in ("produce", "apply", "answer", "lose", "double", "reorder"):
        getattr(pipes[number], what)()
        return
    node = nodes[number]
    store = node.store()
    if what == "put":
        store.put(arguments[0], b"%d" % arguments[1])
    elif what == "put for a while":
        store.put(arguments[0], b"mortal", store.now_ms + arguments[1])
    elif what == "put much":
        store.put(arguments[0], b"%d" % arguments[1] * DELTA_VALUE_MIN_BYTES)
    elif what == "change":
        name, *rest = arguments[1]
        (reply,) = commands.run(store, 2, [[name, arguments[0], *rest]])
        assert not reply.startswith(b"-")
    elif what == "delete":
        store.delete(arguments[0])
    elif what == "expire":
        store.set_deadline(arguments[0], store.now_ms + arguments[1])
    elif what == "persist":
        store.set_deadline(arguments[0], 0)
    elif what == "flush":
        store.flush()
    else:
        node.now_ms += 1


def converge(
    script: list[tuple[Any, ...]], count: int, *, outbox: int, arbiter: Callable[[int], ConflictResolver] | None = None
) -> list[PureNode]:
    """Run a script on a primary and its replicas, let them settle, and assert that they converge.

    Args:
        script: the steps.
        count: number of nodes.
        outbox: outbox size per peer, in keys.
        arbiter: returns the conflict resolver for a node number; None for stores without vectors.
    """
    nodes = [PureNode(origin, outbox=outbox) for origin in range(1, count + 1)]
    for node in nodes:
        node.store().conflict_resolver = arbiter(node.origin) if arbiter is not None else None
    pipes = [Pipe(nodes[0], other) for other in nodes[1:]]
    for pipe in pipes:
        pipe.source.link(pipe.target.origin)
    for step in script:
        do(step, nodes, pipes)
    settle(pipes)
    first, *others = (node.contents() for node in nodes)
    for contents in others:
        assert contents == first
    return nodes
