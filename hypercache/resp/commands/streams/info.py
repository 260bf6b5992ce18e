"""XINFO commands."""

from itertools import islice
from typing import TYPE_CHECKING, Any

from hypercache.errors import CommandError
from hypercache.resp.arguments import parse_int
from hypercache.resp.commands.streams.ids import entries_reply, entry_reply, id_text
from hypercache.resp.execution.run_at import read_time
from hypercache.resp.metadata import allocations
from hypercache.resp.replies import array, bulk, described, integer, nil
from hypercache.resp.table import Command, CommandFunction, command, container
from hypercache.resp.typed import look_up
from hypercache.values.streams import NEVER_ACTIVE, UNKNOWN, Group, Stream, by_name

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session


def _info(name: str, arity: int, summary: str, **more: Any) -> Callable[[CommandFunction], Command]:
    return command(f"xinfo|{name}", arity, "readonly", summary, keys=(2, 2, 1), group="stream", since="5.0.0", **more)


def _stream(session: Session, key: bytes) -> Stream:
    value = look_up(session, key, Stream)
    if value is None:
        raise CommandError("ERR no such key")
    return value


def _counts(resp: int, value: Stream, group: Group) -> dict[str, bytes]:
    lag = value.lag(group)
    read = group.entries_read
    return {"entries-read": nil(resp) if read == UNKNOWN else integer(read), "lag": nil(resp) if lag is None else integer(lag)}


@_info(
    "consumers",
    4,
    "Returns a list of the consumers in a consumer group.",
    syntax="&key groupname",
    tips="nondeterministic_output",
    complexity="O(N) for N consumers",
)
def xinfo_consumers(session: Session, args: list[bytes]) -> bytes:
    group = _stream(session, args[2]).groups.get(args[3])
    if group is None:
        shown = [text.decode("utf-8", "surrogateescape") for text in (args[3], args[2])]
        raise CommandError(f"NOGROUP No such consumer group '{shown[0]}' for key name '{shown[1]}'")
    now_ms = read_time(session)
    return array(
        [
            described(
                session.resp,
                {
                    "name": bulk(name),
                    "pending": len(consumer.pending),
                    "idle": max(0, now_ms - consumer.attempt_ms),
                    "inactive": NEVER_ACTIVE if consumer.active_ms == NEVER_ACTIVE else max(0, now_ms - consumer.active_ms),
                },
            )
            for name, consumer in by_name(group.consumers)
        ]
    )


@_info("groups", 3, "Returns a list of the consumer groups of a stream.", syntax="&key", complexity="O(N) for N groups")
def xinfo_groups(session: Session, args: list[bytes]) -> bytes:
    value, resp = _stream(session, args[2]), session.resp
    return array(
        [
            described(
                resp,
                {
                    "name": bulk(name),
                    "consumers": len(group.consumers),
                    "pending": len(group.pending),
                    "last-delivered-id": bulk(id_text(group.last_id)),
                    **_counts(resp, value, group),
                },
            )
            for name, group in by_name(value.groups)
        ]
    )


def _full_group(resp: int, value: Stream, name: bytes, group: Group, count: int | None) -> bytes:
    pending = [
        array([bulk(id_text(entry)), bulk(each.consumer), integer(each.time_ms), integer(each.count)])
        for entry, each in islice(group.pending.in_order(), count)
    ]
    consumers = [
        described(
            resp,
            {
                "name": bulk(consumer_name),
                "seen-time": consumer.attempt_ms,
                "active-time": consumer.active_ms,
                "pel-count": len(consumer.pending),
                "pending": array(
                    [
                        array([bulk(id_text(entry)), integer(each.time_ms), integer(each.count)])
                        for entry, each in islice(consumer.pending.in_order(), count)
                    ]
                ),
            },
        )
        for consumer_name, consumer in by_name(group.consumers)
    ]
    return described(
        resp,
        {
            "name": bulk(name),
            "last-delivered-id": bulk(id_text(group.last_id)),
            **_counts(resp, value, group),
            "pel-count": len(group.pending),
            "pending": array(pending),
            "consumers": array(consumers),
        },
    )


@_info(
    "stream",
    -3,
    "Returns information about a stream.",
    syntax="&key [FULL:full={[COUNT:#count]}]",
    allocates=allocations.computes(allocations.part(Stream, allocations.count_option(10), 2)),
    complexity="O(1), or with FULL O(N) for N returned entries and consumers",
)
def xinfo_stream(session: Session, args: list[bytes]) -> bytes:
    """Describe a stream: ``XINFO STREAM key [FULL [COUNT count]]``."""
    value, resp = _stream(session, args[2]), session.resp
    options = [each.upper() for each in args[3:]]
    if options and (options[0] != b"FULL" or len(options) not in (1, 3) or (len(options) == 3 and options[1] != b"COUNT")):
        shown = args[1].decode(errors="replace")
        raise CommandError(f"ERR unknown subcommand or wrong number of arguments for '{shown}'. Try XINFO HELP.")
    count = parse_int(args[5]) if len(options) == 3 else 10
    count = 10 if count < 0 else count
    fields: dict[str, int | str | bytes] = {
        "length": len(value),
        # Emulate Redis' radix tree: one leaf per node, plus a root.
        "radix-tree-keys": len(value.nodes),
        "radix-tree-nodes": len(value.nodes) + 1,
        "last-generated-id": bulk(id_text(value.last_id)),
        "max-deleted-entry-id": bulk(id_text(value.deleted_id)),
        "entries-added": value.added,
        "recorded-first-entry-id": bulk(id_text(value.first_id)),
    }
    if options:
        fields["entries"] = entries_reply(value.range(count=count))
        fields["groups"] = array([_full_group(resp, value, name, group, count or None) for name, group in by_name(value.groups)])
        return described(resp, fields)
    first, last = value.range(count=1), value.range(count=1, reverse=True)
    fields["groups"] = len(value.groups)
    fields["first-entry"] = entry_reply(first[0]) if first else nil(resp)
    fields["last-entry"] = entry_reply(last[0]) if last else nil(resp)
    return described(resp, fields)


xinfo = container(
    "xinfo",
    "A container for stream introspection commands.",
    (xinfo_consumers, xinfo_groups, xinfo_stream),
    group="stream",
    since="5.0.0",
    usage=(
        "CONSUMERS <key> <groupname>",
        "    Show consumers of <groupname>.",
        "GROUPS <key>",
        "    Show the stream consumer groups.",
        "STREAM <key> [FULL [COUNT <count>]",
        "    Show information about the stream.",
    ),
)
