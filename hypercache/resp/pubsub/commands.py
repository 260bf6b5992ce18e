"""Pub/Sub commands."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, Literal

from hypercache.errors import CommandError
from hypercache.resp.execution.confirmation import confirmed
from hypercache.resp.glob import Glob
from hypercache.resp.metadata.traits import (
    ALLOW_SUBSCRIBED,
    COUNTS_AS_WRITE,
    DISCOVERY,
    FOLLOWS_WRITES,
    MAY_PUBLISH,
    RUNS_TRANSACTION,
)
from hypercache.resp.pubsub.channels import CHANNEL, PATTERN, SHARD, subscription_reply
from hypercache.resp.replies import array, bulk, bulks, integer, nil
from hypercache.resp.sentinel_events import RESERVED_CHANNEL
from hypercache.resp.session import REPLY_ON, Session
from hypercache.resp.table import Command, CommandFunction, command, container

_GROUP: Final = "pubsub"
_FLAGS: Final = "pubsub noscript loading stale"


def _confirm(session: Session, parts: list[bytes], *, waits: bool) -> bytes | None:
    """Send (un)subscribe confirmations once all nodes know. They are push messages, so CLIENT REPLY does not suppress them.

    Unless the command ``waits``, it needs no barrier. Its reply still follows the confirmations of earlier commands.
    """
    reply = confirmed(session, b"".join(parts)) if waits else b"".join(parts)
    if reply is None or session.reply_mode == REPLY_ON:
        return reply
    session.push(reply)
    return b""


def _count(session: Session, kind: int) -> int:
    """Return the session's subscription count. Channels and patterns count together, shard channels separately."""
    return session.listens[SHARD] if kind == SHARD else len(session.channels) - session.listens[SHARD]


def _subscribe_command(name: str, kind: int, since: str, summary: str, **more: Any) -> Command:
    def subscribe(session: Session, args: list[bytes]) -> bytes | None:
        replies, waits = [], False
        for channel in args[1:]:
            waits |= session.server.channels.listen(session, (kind, channel))
            replies.append(subscription_reply(session.resp, kind, b"subscribe", bulk(channel), _count(session, kind)))
        return _confirm(session, replies, waits=waits)

    keys = (1, -1, 1) if kind == SHARD else (0, 0, 0)
    channels: Literal["patterns", "subscribe"] = "patterns" if kind == PATTERN else "subscribe"
    return command(name, -2, _FLAGS, summary, keys=keys, group=_GROUP, since=since, channels=channels, **more)(subscribe)


def _unsubscribe_command(name: str, kind: int, since: str, summary: str, **more: Any) -> Command:
    def unsubscribe(session: Session, args: list[bytes]) -> bytes | None:
        named = args[1:] or [each for of, each in session.channels if of == kind]
        replies, waits = [], False
        for channel in named:
            waits |= session.server.channels.leave(session, (kind, channel))
            replies.append(subscription_reply(session.resp, kind, b"unsubscribe", bulk(channel), _count(session, kind)))
        if not named:
            replies.append(subscription_reply(session.resp, kind, b"unsubscribe", nil(session.resp), _count(session, kind)))
        return _confirm(session, replies, waits=waits)

    keys = (1, -1, 1) if kind == SHARD else (0, 0, 0)
    return command(name, -1, _FLAGS, summary, keys=keys, group=_GROUP, since=since, channels="leave", **more)(unsubscribe)


subscribe = _subscribe_command(
    "subscribe",
    CHANNEL,
    "2.0.0",
    "Listens for messages published to channels.",
    syntax="channel...",
    complexity="O(N) for N channels",
    direct="reload",
    traits={ALLOW_SUBSCRIBED, DISCOVERY},
)
psubscribe = _subscribe_command(
    "psubscribe",
    PATTERN,
    "2.0.0",
    "Listens for messages published to channels that match patterns.",
    syntax="pattern={~pattern}...",
    direct="reload",
    complexity="O(N) for N patterns",
    traits={ALLOW_SUBSCRIBED, DISCOVERY},
)
ssubscribe = _subscribe_command(
    "ssubscribe",
    SHARD,
    "7.0.0",
    "Listens for messages published to shard channels.",
    syntax="shardchannel...",
    complexity="O(N) for N channels",
    traits={ALLOW_SUBSCRIBED},
)
unsubscribe = _unsubscribe_command(
    "unsubscribe",
    CHANNEL,
    "2.0.0",
    "Stops listening to messages posted to channels.",
    syntax="[channel...]",
    complexity="O(N) for N channels",
    direct="reload",
    traits={ALLOW_SUBSCRIBED, DISCOVERY},
)
punsubscribe = _unsubscribe_command(
    "punsubscribe",
    PATTERN,
    "2.0.0",
    "Stops listening to messages posted to channels that match patterns.",
    syntax="[~pattern...]",
    direct="reload",
    complexity="O(N) for N patterns",
    traits={ALLOW_SUBSCRIBED, DISCOVERY},
)
sunsubscribe = _unsubscribe_command(
    "sunsubscribe",
    SHARD,
    "7.0.0",
    "Stops listening to messages posted to shard channels.",
    syntax="[shardchannel...]",
    complexity="O(N) for N channels",
    traits={ALLOW_SUBSCRIBED},
)


def counts_subscribers(entry: Command) -> bool:
    """Return whether a command's result may depend on the subscribers of other nodes."""
    return entry.may_publish or RUNS_TRANSACTION in entry.traits or (entry.group == _GROUP and ALLOW_SUBSCRIBED not in entry.traits)


_command = partial(command, group=_GROUP)


@_command(
    "publish",
    3,
    "pubsub loading stale fast",
    "Posts a message to a channel.",
    since="2.0.0",
    channels="publish",
    cluster_wide=True,
    syntax="channel message",
    complexity="O(N + P) for N receivers and P patterns",
    traits={COUNTS_AS_WRITE, FOLLOWS_WRITES},
)
def publish(session: Session, args: list[bytes]) -> bytes:
    """Publish to subscribers on all nodes and reply with their number."""
    if session.server.channels.is_reserved(CHANNEL, args[1], args[2]):
        raise CommandError(RESERVED_CHANNEL)
    return integer(_publish(session, CHANNEL, args[1], args[2]))


@_command(
    "spublish",
    3,
    "pubsub loading stale fast",
    "Posts a message to a shard channel.",
    keys=(1, 1, 1),
    since="7.0.0",
    channels="publish",
    cluster_wide=True,
    syntax="shardchannel message",
    complexity="O(N) for N receivers",
    traits={COUNTS_AS_WRITE, FOLLOWS_WRITES, MAY_PUBLISH},
)
def spublish(session: Session, args: list[bytes]) -> bytes:
    return integer(_publish(session, SHARD, args[1], args[2]))


def _publish(session: Session, kind: int, channel: bytes, message: bytes) -> int:
    """Publish now, or at the commit of the session's writes. Return the number of subscribers."""
    run = session.server.scripting.running if session.scripted else None
    channels, dependencies = session.server.channels, (session if run is None else run.caller).dependencies
    commits, position = dependencies.commits, dependencies.write_position
    may_be_resent = run is not None and run.caller.forwarded and run.caller.store.table.awaits_commit
    if run is not None and may_be_resent:
        # The next primary runs a script again only if it has no unit from after its start. So the message waits for such a unit.
        channels.held.mark_written(run.caller.store.table)
        run.depend_on(run.caller.store)
        commits, position = dependencies.commits, dependencies.write_position
    elif session.scripted and session.store.table.commits is not None:
        # A script's message may also reflect what it has read.
        commits = session.store.table.commits
        position = commits.written_in_all()
    if commits is None or not position or not channels.held.must_hold(commits, position):
        dependencies.write_position = 0
        return channels.publish(kind, channel, message)
    if channels.held.is_full:
        raise CommandError("OOM too many messages are waiting for the commit of earlier writes")
    channels.held.add(commits, position, kind, channel, message, may_be_resent=may_be_resent)
    if dependencies.write_position:
        dependencies.add_message()
    return channels.receivers(kind, channel)


# PUBSUB


def _subcommand(name: str, arity: int, since: str, summary: str, **more: Any) -> Callable[[CommandFunction], Command]:
    return command(f"pubsub|{name}", arity, "pubsub loading stale", summary, group=_GROUP, since=since, cluster_wide=True, **more)


def _list_channels(session: Session, args: list[bytes], kind: int) -> bytes:
    if len(args) > 3:
        raise CommandError(f"ERR wrong number of arguments for 'pubsub|{args[1].decode(errors='replace').lower()}' command")
    pattern = Glob(args[2] if len(args) == 3 else b"*")
    names = session.server.channels.names(kind, here=session.clustered)
    return bulks([name for name in names if pattern.matches_all or pattern.matches(name)])


def _subscriber_counts(session: Session, args: list[bytes], kind: int) -> bytes:
    channels, here = session.server.channels, session.clustered
    return array([part for name in args[2:] for part in (bulk(name), integer(channels.count((kind, name), here=here)))])


@_subcommand(
    "channels", -2, "2.8.0", "Returns the active channels.", syntax="[~pattern]", direct="quiet", complexity="O(N) for N channels"
)
def pubsub_channels(session: Session, args: list[bytes]) -> bytes:
    return _list_channels(session, args, CHANNEL)


@_subcommand(
    "shardchannels",
    -2,
    "7.0.0",
    "Returns the active shard channels.",
    syntax="[~pattern]",
    direct="quiet",
    complexity="O(N) for N channels",
)
def pubsub_shardchannels(session: Session, args: list[bytes]) -> bytes:
    return _list_channels(session, args, SHARD)


@_subcommand(
    "numsub",
    -2,
    "2.8.0",
    "Returns a count of subscribers to channels.",
    syntax="[channel...]",
    direct="quiet",
    complexity="O(N) for N channels",
)
def pubsub_numsub(session: Session, args: list[bytes]) -> bytes:
    return _subscriber_counts(session, args, CHANNEL)


@_subcommand(
    "shardnumsub",
    -2,
    "7.0.0",
    "Returns the count of subscribers of shard channels.",
    syntax="[shardchannel...]",
    direct="quiet",
    complexity="O(N) for N channels",
)
def pubsub_shardnumsub(session: Session, args: list[bytes]) -> bytes:
    return _subscriber_counts(session, args, SHARD)


@_subcommand(
    "numpat", 2, "2.8.0", "Returns a count of unique pattern subscriptions.", direct="quiet", complexity="O(N) for N patterns"
)
def pubsub_numpat(session: Session, args: list[bytes]) -> bytes:
    return integer(len(session.server.channels.names(PATTERN, here=session.clustered)))


pubsub = container(
    "pubsub",
    "A container for Pub/Sub commands.",
    (pubsub_channels, pubsub_shardchannels, pubsub_numsub, pubsub_shardnumsub, pubsub_numpat),
    group=_GROUP,
    since="2.8.0",
    usage=(
        "CHANNELS [<pattern>]",
        "    Return the currently active channels matching a <pattern> (default: '*').",
        "NUMPAT",
        "    Return number of subscriptions to patterns.",
        "NUMSUB [<channel> ...]",
        "    Return the number of subscribers for the specified channels, excluding",
        "    pattern subscriptions(default: no channels).",
        "SHARDCHANNELS [<pattern>]",
        "    Return the currently active shard level channels matching a <pattern> (default: '*').",
        "SHARDNUMSUB [<shardchannel> ...]",
        "    Return the number of subscribers for the specified shard level channel(s)",
    ),
    usage_since="6.2.0",
)
