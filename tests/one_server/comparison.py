"""Runs random commands, one at a time, on connections to a cluster and on their twins at one Valkey.

As soon as a command has replied, every connection must have received what its twin has.
"""

from collections import Counter
from contextlib import closing
from typing import TYPE_CHECKING, Any

from tests.one_server.connections import CLOSED, Connection, is_notification

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Sequence

STRINGS = ["a:1", "a:2", "a:3", "b:1", "b:2"]
CHANNELS = ["news", "nets", "other"]
INVALIDATIONS = "__redis__:invalidate"
BROADCAST = ("BCAST", "PREFIX", "a:")
TRACKING_MODES = [(), (), (), ("OPTIN",), ("OPTOUT",), ("NOLOOP",), BROADCAST, (*BROADCAST, "PREFIX", "b:"), (*BROADCAST, "NOLOOP")]
WRITE_AND_PUBLISH = "redis.call('INCR', KEYS[1]) return redis.call('PUBLISH', ARGV[1], ARGV[2])"

Command = tuple[object, ...]


class Client:
    """A connection to a member of the cluster, and its twin."""

    def __init__(self, member: int, ours: Connection, twin: Connection, resp: int) -> None:
        self.member, self.ours, self.twin, self.resp = member, ours, twin, resp
        self.is_blocked = self.has_tracked = self.is_queuing = False
        self.mode: Sequence[object] | None = None  # the options of CLIENT TRACKING
        self.ids = [each.ask("CLIENT", "ID") for each in (ours, twin)]
        for each in (ours, twin):
            each.ask("HELLO", resp)
            if resp == 2:
                each.ask("SUBSCRIBE", INVALIDATIONS)

    def close(self) -> None:
        self.ours.close()
        self.twin.close()


class Comparison:
    """Two RESP3 clients and one RESP2 subscriber per member.

    Args:
        connect: connects to a member, or for 0 to Valkey.
        store: ``sharded``, ``unsharded``, ``quorum`` or ``raft``.
    """

    def __init__(self, rng: random.Random, members: Sequence[int], connect: Callable[[int], Connection], store: str) -> None:
        self._rng, self._connect, self._store = rng, connect, store
        self._observers = {member: connect(member) for member in (0, *members)}
        self._clients = [Client(member, connect(member), connect(0), resp) for member in members for resp in (3, 3, 2)]
        self._history: list[str] = []
        self._count = 0
        self.seen: Counter[str] = Counter()  # the effects on other members' connections, by kind

    def close(self) -> None:
        for each in (*self._clients, *self._observers.values()):
            each.close()

    def step(self) -> None:
        idle = [each for each in self._clients if not each.is_blocked and each.resp == 3]
        client = self._rng.choice(idle)
        kinds = [self._read, self._write, self._publish, self._subscribe, self._track, self._push, self._manage]
        if len(idle) > 4 and self._rng.random() < 0.06:
            self._block(client)
            return
        kind = self._rng.choices(kinds, [8, 8, 4, 3, 1.5, 3, 1])[0]
        if kind == self._track and client.has_tracked:
            # Valkey would still invalidate the keys that it read before CLIENT TRACKING OFF.
            self._run(client, ("QUIT",))
            return
        if client.mode == ("NOLOOP",) and kind in (self._write, self._push):
            kind = self._write_own_key
        try:
            for command in kind(client):
                self._run(client, command)
        except (AssertionError, TimeoutError) as error:
            error.add_note("\n".join(self._history[-40:]))
            raise

    # Commands. A `Client` among the arguments stands for its id.

    def _unique(self) -> int:
        self._count += 1
        return self._count

    def _read(self, client: Client) -> list[Command]:
        first, second = self._rng.sample(STRINGS, 2)
        read = self._rng.choice([("GET", first), ("GET", first), ("MGET", first, second), ("EXISTS", first)])
        if self._store != "raft" and self._rng.random() < 0.2:
            read = ("LLEN", "list")
        if client.mode in (("OPTIN",), ("OPTOUT",)) and self._rng.random() < 0.6:
            return [("CLIENT", "CACHING", "YES" if client.mode == ("OPTIN",) else "NO"), read]
        return [read]

    def _write(self, client: Client) -> list[Command]:
        (key, other), value = self._rng.sample(STRINGS, 2), self._unique()
        choices: list[list[Command]] = [[("SET", key, value)], [("INCR", key)], [("SET", key, value, "EX", 9000)]] * 3
        # The exceptions of docs/guide/clients.md are left out: they add invalidations.
        if "NOLOOP" not in (client.mode or ()) and self._store != "raft":
            choices += [[("DEL", key)], [("SETNX", key, value)], [("PERSIST", key)]] * 2
        if self._store in ("unsharded", "raft"):
            choices.append([("MSET", key, value, other, value)])
            if client.mode in (None, BROADCAST):
                choices.append([("EVAL", WRITE_AND_PUBLISH, 1, key, "news", value)])
                choices.append([("MULTI",), ("SET", key, value), ("PUBLISH", "news", value), ("INCR", other), ("EXEC",)])
        if self._rng.random() < 0.04 and self._store != "quorum":
            return [(self._rng.choice(["FLUSHDB", "FLUSHALL"]),)]
        return self._rng.choice(choices)

    def _write_own_key(self, client: Client) -> list[Command]:
        key = f"own:{self._unique()}"
        return [("GET", key), ("SET", key, 1)]

    def _publish(self, client: Client) -> list[Command]:
        channel = self._rng.choice(CHANNELS)
        publish = self._rng.choice(["PUBLISH", "PUBLISH", "SPUBLISH"])
        return [self._rng.choice([(publish, channel, self._unique())] * 5 + [("PUBSUB", "NUMSUB", channel)])]

    def _subscribe(self, client: Client) -> list[Command]:
        channel = self._rng.choice(CHANNELS)
        kind, name = self._rng.choice([("", channel), ("", channel), ("S", channel), ("P", "ne*"), ("", "__keyspace@0__:a:1")])
        return [(kind + self._rng.choice(["SUBSCRIBE", "UNSUBSCRIBE"]), name)]

    def _track(self, client: Client) -> list[Command]:
        modes = TRACKING_MODES
        if self._store == "raft":
            modes = [(), ("OPTIN",), ("OPTOUT",), BROADCAST if client.member <= 3 else ()]
        client.mode = self._rng.choice(modes)
        redirect: Command = ()
        if self._rng.random() < 0.3:
            redirect = ("REDIRECT", self._rng.choice([each for each in self._clients if each.resp == 2]))
        client.has_tracked = True
        # The read lets a node of a raft store apply the earlier writes, which it would otherwise broadcast.
        return [("EXISTS", "none"), ("CLIENT", "TRACKING", "ON", *client.mode, *redirect)]

    def _push(self, client: Client) -> list[Command]:
        value = self._unique()
        return self._rng.choice(
            [
                [("RPUSH", "list", value), ("LPOP", "list")],
                [("RPUSH", "list", value, value + 0.5), ("DEL", "list")],
                [("XADD", "stream", f"{value}-1", "event", "done"), ("DEL", "stream")],
                [("ZADD", "zset", value, value), ("DEL", "zset")],
            ]
        )

    def _manage(self, client: Client) -> list[Command]:
        other = self._rng.choice([each for each in self._clients if each is not client and each.resp == 3])
        if self._rng.random() < 0.2:
            client.mode = None
            return [("RESET",), ("HELLO", 3)]
        if other.is_blocked or self._rng.random() < 0.5:
            return [("CLIENT", "UNBLOCK", other, self._rng.choice(["TIMEOUT", "ERROR"]))]
        return [("CLIENT", "KILL", "ID", other), ("PUBLISH", "news", self._unique())]

    def _block(self, client: Client) -> None:
        command = self._rng.choice([("BLPOP", "list", 0), ("BZPOPMIN", "zset", 0), ("XREAD", "BLOCK", 0, "STREAMS", "stream", "$")])
        key = command[-2]
        if self._store == "raft" and (key != "stream" or client.member > 3):
            # These wait at their own node or proxy, and take no turns with those of others.
            return
        # Valkey tracks the key of a blocked XREAD twice, although no client caches its reply.
        if self._observers[0].ask("EXISTS", key) or (key == "stream" and client.mode is not None):
            return
        self._history.append(f"{self._name(client)}: {command}")
        client.is_blocked = True
        for member, connection in ((0, client.twin), (client.member, client.ours)):
            observer, before = self._observers[member], self._blocked_count(member)
            connection.send(*command)
            while self._blocked_count(member) == before:
                pass
            # A blocking command has no reply to wait for. These follow it to the primary.
            for _ in range(3):
                observer.ask("EXISTS", key)

    def _blocked_count(self, member: int) -> int:
        return int(self._observers[member].ask("INFO", "clients").split(b"blocked_clients:")[1].split()[0])

    # The comparison

    def _name(self, client: Client) -> str:
        return f"client {self._clients.index(client)} at member {client.member}"

    def _run(self, actor: Client, command: Command) -> None:
        self._history.append(f"{self._name(actor)}: {[self._name(each) if isinstance(each, Client) else each for each in command]}")
        ours, twins = ([each.ids[side] if isinstance(each, Client) else each for each in command] for side in (0, 1))
        actor.is_queuing = command[0] == "MULTI" or (actor.is_queuing and command[0] != "EXEC")
        if actor.is_queuing or command[0] == "HELLO" or command[:2] == ("CLIENT", "CACHING"):
            # PING would be queued, or take the place of the next command.
            replies = [actor.ours.ask(*ours), actor.twin.ask(*twins)]
            if command[0] != "HELLO":
                self._check(actor, *replies)
            return
        actor.twin.send(*twins)
        actor.twin.await_reply()
        if command == ("QUIT",):
            actor.twin.receive_until(lambda: CLOSED in actor.twin.received)
        expected = {actor: actor.twin.take_all()}
        self._note_unblocked()
        expected |= {each: each.twin.take_all() for each in self._clients if each not in expected and not each.is_blocked}
        actor.ours.send(*ours)
        actor.ours.await_reply()
        # A client that has its reply reads its own cache at once.
        self._check(actor, _summary(actor.ours.received)["invalidated"], _summary(expected[actor])["invalidated"])
        for client in sorted(expected, key=lambda each: (each is actor, not expected[each])):
            summary = _summary(expected[client])
            self._check(client, _summary(client.ours.take_all()), summary)
            if client.member != actor.member:
                self.seen.update(kind for kind, items in summary.items() if items)
            if CLOSED in expected[client]:
                with closing(client):
                    self._clients[self._clients.index(client)] = Client(
                        client.member, self._connect(client.member), self._connect(0), 3
                    )
                assert len({each.ids[0] for each in (client, *self._clients)}) > len(self._clients)

    def _note_unblocked(self) -> None:
        for client in [each for each in self._clients if each.is_blocked]:
            line = self._observers[0].ask("CLIENT", "LIST", "ID", client.ids[1])
            client.is_blocked = b"b" in line.partition(b" flags=")[2].partition(b" ")[0]

    def _check(self, client: Client, got: object, expected: object) -> None:
        assert got == expected, f"{self._name(client)} {client.mode}:\n{got=}\n{expected=}"


def _summary(items: list[Any]) -> dict[str, list[Any]]:
    """Group what a connection has received. The keys of one command come from several primaries, so they have no order."""
    summary: dict[str, list[Any]] = {"replies": [], "messages": [], "events": [], "invalidated": [], "before the reply": []}
    for item in items:
        if not is_notification(item):
            summary["before the reply"] += summary["invalidated"]
            summary["replies"].append(item)
        elif item[0] == b"invalidate" or item[1] == INVALIDATIONS.encode():
            summary["invalidated"] += item[-1] or [b"(all)"]
        else:
            summary["events" if item[1].startswith(b"__keyspace") else "messages"].append(list(item))
    summary["invalidated"].sort()
    summary["before the reply"].sort()
    return summary
