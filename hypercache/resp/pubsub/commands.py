"""The publish/subscribe family."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, Literal

from hypercache.errors import CommandError
from hypercache.resp.glob import Glob
from hypercache.resp.pubsub.channels import CHANNEL, PATTERN, SHARD, told
from hypercache.resp.replies import array, bulk, bulks, integer, nil
from hypercache.resp.session import REPLY_ON, Session
from hypercache.resp.table import Command, CommandFunction, command, container

_GROUP: Final = "pubsub"
_FLAGS: Final = "pubsub noscript loading stale"
ALLOWED: Final = frozenset(
    ("ping", "subscribe", "ssubscribe", "unsubscribe", "sunsubscribe", "psubscribe", "punsubscribe", "quit", "reset")
)
"""What a client may ask for that listens, where the protocol cannot tell replies from messages."""


def _answer(session: Session, *parts: bytes) -> bytes:
    """Answer a (un)subscription: these are messages, and CLIENT REPLY keeps back none."""
    if session.reply_mode == REPLY_ON:
        return b"".join(parts)
    session.push(b"".join(parts))
    return b""


def _count(session: Session, kind: int) -> int:
    """Return how much a session listens to: channels and patterns together, those of slots by themselves."""
    return session.listens[SHARD] if kind == SHARD else len(session.channels) - session.listens[SHARD]


def _subscribing(name: str, kind: int, since: str, summary: str) -> Command:
    def subscribe(session: Session, args: list[bytes]) -> bytes:
        replies = []
        for channel in args[1:]:
            session.server.channels.listen(session, (kind, channel))
            replies.append(told(session.resp, kind, b"subscribe", bulk(channel), _count(session, kind)))
        return _answer(session, *replies)

    keys = (1, -1, 1) if kind == SHARD else (0, 0, 0)
    channels: Literal["patterns", "subscribe"] = "patterns" if kind == PATTERN else "subscribe"
    return command(name, -2, _FLAGS, summary, keys=keys, group=_GROUP, since=since, channels=channels)(subscribe)


def _unsubscribing(name: str, kind: int, since: str, summary: str) -> Command:
    def unsubscribe(session: Session, args: list[bytes]) -> bytes:
        named = args[1:] or [each for of, each in session.channels if of == kind]
        replies = []
        for channel in named:
            session.server.channels.leave(session, (kind, channel))
            replies.append(told(session.resp, kind, b"unsubscribe", bulk(channel), _count(session, kind)))
        return _answer(session, *(replies or [told(session.resp, kind, b"unsubscribe", nil(session.resp), _count(session, kind))]))

    keys = (1, -1, 1) if kind == SHARD else (0, 0, 0)
    return command(name, -1, _FLAGS, summary, keys=keys, group=_GROUP, since=since, channels="leave")(unsubscribe)


subscribe = _subscribing("subscribe", CHANNEL, "2.0.0", "Listens for messages published to channels.")
psubscribe = _subscribing("psubscribe", PATTERN, "2.0.0", "Listens for messages published to channels that match patterns.")
ssubscribe = _subscribing("ssubscribe", SHARD, "7.0.0", "Listens for messages published to shard channels.")
unsubscribe = _unsubscribing("unsubscribe", CHANNEL, "2.0.0", "Stops listening to messages posted to channels.")
punsubscribe = _unsubscribing(
    "punsubscribe", PATTERN, "2.0.0", "Stops listening to messages posted to channels that match patterns."
)
sunsubscribe = _unsubscribing("sunsubscribe", SHARD, "7.0.0", "Stops listening to messages posted to shard channels.")


_command = partial(command, group=_GROUP)


@_command(
    "publish", 3, "pubsub loading stale fast", "Posts a message to a channel.", since="2.0.0", channels="publish", cluster_wide=True
)
def publish(session: Session, args: list[bytes]) -> bytes:
    """Tell everybody who listens to a channel, at all nodes; answer how many that are."""
    return integer(session.server.channels.publish(CHANNEL, args[1], args[2]))


@_command(
    "spublish",
    3,
    "pubsub loading stale fast",
    "Posts a message to a shard channel.",
    keys=(1, 1, 1),
    since="7.0.0",
    channels="publish",
    cluster_wide=True,
)
def spublish(session: Session, args: list[bytes]) -> bytes:
    return integer(session.server.channels.publish(SHARD, args[1], args[2]))


# PUBSUB


def _about(name: str, arity: int, since: str, summary: str) -> Callable[[CommandFunction], Command]:
    return command(f"pubsub|{name}", arity, "pubsub loading stale", summary, group=_GROUP, since=since, cluster_wide=True)


def _named(session: Session, args: list[bytes], kind: int) -> bytes:
    if len(args) > 3:
        raise CommandError(f"ERR wrong number of arguments for 'pubsub|{args[1].decode(errors='replace').lower()}' command")
    pattern = Glob(args[2] if len(args) == 3 else b"*")
    names = session.server.channels.names(kind, here=session.clustered)
    return bulks([name for name in names if pattern.matches_all or pattern.matches(name)])


def _numbers(session: Session, args: list[bytes], kind: int) -> bytes:
    channels, here = session.server.channels, session.clustered
    return array([part for name in args[2:] for part in (bulk(name), integer(channels.count((kind, name), here=here)))])


@_about("channels", -2, "2.8.0", "Returns the active channels.")
def pubsub_channels(session: Session, args: list[bytes]) -> bytes:
    return _named(session, args, CHANNEL)


@_about("shardchannels", -2, "7.0.0", "Returns the active shard channels.")
def pubsub_shardchannels(session: Session, args: list[bytes]) -> bytes:
    return _named(session, args, SHARD)


@_about("numsub", -2, "2.8.0", "Returns a count of subscribers to channels.")
def pubsub_numsub(session: Session, args: list[bytes]) -> bytes:
    return _numbers(session, args, CHANNEL)


@_about("shardnumsub", -2, "7.0.0", "Returns the count of subscribers of shard channels.")
def pubsub_shardnumsub(session: Session, args: list[bytes]) -> bytes:
    return _numbers(session, args, SHARD)


@_about("numpat", 2, "2.8.0", "Returns a count of unique pattern subscriptions.")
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
