"""Commands and options that Redis 7.0 lacks, in random sequences against Redis 8 and Valkey 9.

A server is found through its environment variable, where `make newer-servers` installs it, or on the PATH.
"""

import random
import re
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING, Final

import pytest

from hypercache.resp import built_in_commands
from tests.conftest import NEWER_SERVERS, newer_server, redis_8_10, redis_server
from tests.resp.data_commands import expanded, words
from tests.resp.exchange import SocketClient
from tests.resp.families import LATER
from tests.resp.families.newer import NEWER_STREAMS, NEWER_STRINGS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from tests.conftest import NodeProcess

pytestmark = pytest.mark.ecosystem

SEQUENCES_COUNT: Final = 60
COMMANDS_COUNT: Final = 20
FIELDS: Final = ["a", "b", "c", "d"]
MOMENTS_MS: Final = ["1", "4102444800000", "4102444800500", "4102444900000"]
NAMES: Final = "hsetex hsetex hgetex hpexpireat hexpireat hexpire hpexpire hgetdel hpersist hexpiretime hpexpiretime"
OTHERS: Final = [
    words(line)
    for template in (
        "hset K <a b d> <1 x>|hsetnx K d 5|hdel K <a b c d>|hincrby K <a d> 2|hincrbyfloat K <b c> 0.5|hlen K|hexists K a|del K",
        "hstrlen K a|rename K L|copy L K replace|pexpireat K 4102444800123|persist K|pexpiretime K|type K|zadd Z 1.5 a 2 b",
        "<zrank zrevrank> <Z K nokey> <a x> <withscore bad>|<zrank zrevrank> Z a withscore x|zscan Z 0 novalues|scan 0 novalues",
        "hscan K 0 match <a x> count 1000 novalues|hscan K 0 novalues count 1000 match b|client no-touch <on off x>",
        "client setinfo <lib-name lib-ver> <a ''>",
    )
    for each in template.split("|")
    for line in expanded(each)
]
VALKEY_ONLY: Final = [
    words(line)
    for template in (
        "delifeq <K L S> <v x>",
        "set S v",
        "zscan Z 0 noscores",
        "hsetex K <nx xx> <fnx fxx keepttl> fields 1 <a d> 1",
    )
    for line in expanded(template)
]
LIST_MOVES: Final = [
    words(line)
    for template in (
        "lmovem <K S nokey> <K L S N> <left right> <left right> <count exactly> <1 3 4 9> <obo bulk>",
        "lmovem <K nokey> L <left up> <left up> <count x> <2 0 -1 x> <obo x>",
        "lmovem <K nokey> <L S> left right <count obo>",
        "lmovem <K nokey> <L S> left right",
    )
    for line in expanded(template)
]
NOISE: Final = "nx xx gt lt fnx fxx keepttl persist ex pxat fields 0 -1 x 9223372036854775807 2147483648"
RELATIVE_TTL: Final = re.compile(r"(?:^hp?expire K| [ep]x) [1-9]\d{0,9}\b")
STATES: Final = [
    *(LATER["fields"].preparations(state) for state in LATER["fields"].states),
    [[b"hset", b"K", *(b"%d" % (number // 2) for number in range(1200)), b"a", b"1", b"b", b"2"]],
]
READS: Final = [words("hmget K a b c d"), words("hpexpiretime K fields 4 a b c d"), words("exists K")]


@pytest.fixture(params=NEWER_SERVERS)
def peer(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[str, SocketClient]]:
    with redis_server(newer_server(request.param), tmp_path) as port, closing(SocketClient(port)) as client:
        yield request.param, client


def field_command(rng: random.Random) -> list[str]:
    """Return a valid command on fields whose effect does not depend on the time."""
    fields = rng.choices(FIELDS, k=rng.randint(1, 3))
    moment = rng.choice(MOMENTS_MS)
    expiry = rng.choice(([], ["pxat", moment], ["exat", moment[:10]], ["px", "0"], ["ex", "0"]))
    name = rng.choice(NAMES.split())
    options: list[str] = []
    if name == "hsetex":
        options = [*rng.choice(([], [], ["fnx"], ["fxx"])), *(expiry or rng.choice(([], ["keepttl"])))]
    elif name == "hgetex":
        options = expiry or rng.choice(([], ["persist"]))
    elif name in ("hpexpireat", "hexpireat", "hexpire", "hpexpire"):
        options = [
            {"hpexpireat": moment, "hexpireat": moment[:10]}.get(name, "0"),
            *rng.choice(([], ["nx"], ["xx"], ["gt"], ["lt"])),
        ]
    rest = [word for field in fields for word in (field, str(rng.randrange(9)))] if name == "hsetex" else fields
    return [name, "K", *options, "fields", str(len(fields)), *rest]


def any_command(rng: random.Random, *, malformed: bool) -> list[bytes]:
    if rng.random() < 0.3:
        return rng.choice(OTHERS)
    if rng.random() < 0.05:
        # Fields that exist would have a time to live that depends on the clock.
        return words(f"{rng.choice(('httl', 'hpttl'))} K fields 2 x 0")
    command = field_command(rng)
    while malformed and rng.random() < 0.3:
        at = rng.randint(2, len(command))
        if rng.random() < 0.3:
            del command[at - 1 : at + rng.randrange(3)]
            command[1:2] = ["K"]
        else:
            # HSETEX accepts Valkey's NX and XX, which Redis refuses.
            command.insert(at, rng.choice(NOISE.split()[2 if command[0] == "hsetex" else 0 :]))
    if RELATIVE_TTL.search(" ".join(command)):
        # The damage has made a command whose effect depends on the clock.
        return any_command(rng, malformed=malformed)
    return [word.encode() for word in command]


def stream_command(rng: random.Random, top: int) -> str:
    """Return a command that reads, acknowledges or removes entries of a stream whose IDs are at most ``top``."""
    group, policy = rng.choice("gh"), rng.choice(("", "keepref", "delref", "acked", "acked"))
    ids = " ".join(str(rng.randint(1, top)) for _ in range(3))
    # An approximate MINID may remove one more node than in Redis, which also counts the node's deleted entries.
    size = rng.randint(0, top)
    trim = rng.choice((f"minid {size}", f"maxlen {size}", f"maxlen ~ {size}", f"maxlen ~ {size} limit {rng.randrange(9)}"))
    return rng.choice(
        (
            f"xreadgroup group {group} {rng.choice('ab')} count {rng.randint(1, 9)} {rng.choice(('', 'noack'))} streams K >",
            f"xreadgroup group {group} c count 9 streams K {rng.choice('>0')}",
            f"xack K {group} {ids}",
            f"xackdel K {group} {policy} ids 3 {ids}",
            f"xdelex K {policy} ids 3 {ids}",
            f"xtrim K {trim} {policy}",
            f"xadd K {policy} {trim} {top} f v",
            f"xautoclaim K {group} d 0 0 count 2",
            "xread streams K +",
        )
    )


def comparable(reply: bytes) -> bytes:
    """Remove the times from a reply, except for the -1 of a consumer that was never active."""
    return re.sub(rb"(idle|inactive)\r\n:\d+", rb"\1", reply)


def events_of(subscriber: SocketClient) -> list[bytes]:
    """Return the keyspace events since the last call."""
    first = subscriber.run("ping")
    return [] if b"pong" in first else [first, *iter(subscriber.reply, b"*2\r\n$4\r\npong\r\n$0\r\n\r\n")]


@pytest.mark.parametrize("classes", ["", "EA"], ids=["compiled", "with events"])
def test_newer_data_commands_match_redis(start_node: Callable[..., NodeProcess], tmp_path: Path, seed: int, classes: str) -> None:
    rng = random.Random(seed)
    stream_reads = [*NEWER_STREAMS.reads, "xinfo consumers K g", "xinfo consumers K h"]
    sequences = [
        ([*family.preparations(state), request], family.reads)
        for family in (NEWER_STRINGS, NEWER_STREAMS)
        for state in family.states
        for request in family.requests()
    ]
    for _ in range(SEQUENCES_COUNT):
        lines = ["xgroup create K g 0 mkstream", "xgroup create K h 0", *(f"xadd K {number} f v" for number in range(1, 15))]
        lines += [stream_command(rng, 15 + number) for number in range(COMMANDS_COUNT)]
        sequences.append(([line.encode().split() for line in lines], tuple(stream_reads)))
    with redis_server(newer_server("Redis"), tmp_path) as port, ExitStack() as stack:
        servers = [[stack.enter_context(closing(SocketClient(each))) for _ in range(2)] for each in (start_node().resp_port, port)]
        for client, subscriber in servers:
            client.run("config", "set", "stream-node-max-entries", 4, "notify-keyspace-events", classes)
            subscriber.run("psubscribe", "__keyevent*")
        for commands, reads in sequences:
            got, expected = (
                (
                    [comparable(client.run(*each)) for each in ([b"flushall"], *commands, *map(words, reads))],
                    # MSETEX publishes its two events in the order of SET, as Valkey does.
                    (sorted if commands[-1][0] == b"msetex" else list)(events_of(subscriber)),
                )
                for client, subscriber in servers
            )
            assert got == expected, commands


def test_lmovem_matches_redis(start_node: Callable[..., NodeProcess], tmp_path: Path) -> None:
    setup = [words(line) for line in ("flushall", "rpush K 1 2 3 4", "rpush L x", "set S v")]
    reads = [words(line) for line in expanded("lrange <K L N> 0 -1")]
    with redis_server(redis_8_10(), tmp_path) as port, ExitStack() as stack:
        servers = [[stack.enter_context(closing(SocketClient(each))) for _ in range(2)] for each in (start_node().resp_port, port)]
        for client, subscriber in servers:
            client.run("config", "set", "notify-keyspace-events", "EA")
            subscriber.run("psubscribe", "__keyevent*")
        for move in LIST_MOVES:
            got, expected = (
                ([client.run(*each) for each in (*setup, move, *reads)], events_of(subscriber)) for client, subscriber in servers
            )
            assert got == expected, move


def same_replies(ours: SocketClient, theirs: SocketClient, *command: bytes | str | int) -> None:
    assert ours.run(*command) == theirs.run(*command), command


@pytest.mark.parametrize("level", ["async", "raft"])
def test_approximate_trims_keep_what_valkey_keeps(
    start_node: Callable[..., NodeProcess], tmp_path: Path, seed: int, level: str
) -> None:
    rng = random.Random(seed)
    with (
        redis_server(newer_server("Valkey"), tmp_path) as port,
        closing(SocketClient(port)) as theirs,
        closing(SocketClient(start_node().resp_port)) as ours,
    ):
        ours.run("hypercache.store", "create", "books", "level", level)
        assert ours.run("select", "books") == b"+OK\r\n"
        top = 0
        for entries, size in [(100, 4096), (0, 4096), (1000, 0), (7, 300)] if level == "async" else [(100, 4096)]:
            same_replies(ours, theirs, "config", "set", "stream-node-max-entries", entries, "stream-node-max-bytes", size)
            for _ in range(2000):
                top += rng.choice((1, 1, 1, 50, 3000))
                limit = rng.choice(([], [], ["limit", rng.randrange(200)]))
                trim = rng.choice((["maxlen", "~", rng.randint(5, 400)], ["minid", "~", max(0, top - rng.randrange(200_000))]))
                values = [rng.choice(("completed", rng.randrange(1 << rng.randrange(70)), "v" * rng.randrange(150))) for _ in "abc"]
                row = [each for pair in zip(("event", "jobId", "prev")[: rng.randint(2, 3)], values, strict=False) for each in pair]
                same_replies(ours, theirs, "xadd", "K", *trim, *limit, f"{top}-{rng.randrange(2)}", *row)
                if rng.random() < 0.1:
                    same_replies(ours, theirs, *rng.choice((["xdel", "K", top], ["xtrim", "K", "maxlen", rng.randint(1, 99)])))
                same_replies(ours, theirs, "xlen", "K")


@pytest.mark.parametrize("protocol", [2, 3])
def test_claims_of_xreadgroup_match_redis(start_node: Callable[..., NodeProcess], tmp_path: Path, seed: int, protocol: int) -> None:
    rng = random.Random(seed)
    with (
        redis_server(newer_server("Redis"), tmp_path) as port,
        closing(SocketClient(port)) as theirs,
        closing(SocketClient(start_node().resp_port)) as ours,
    ):
        lines = [f"hello {protocol}", "xgroup create K g 0 mkstream", "xgroup create K h 0"]
        for number in range(1, 500):
            # Each idle entry gets a time of its own, because Redis orders equal times by when they were set.
            entry, options = rng.randint(max(1, number - 20), number), rng.choice(("", "noack", "count 1", "count 3", "block 1"))
            lines += [
                f"xadd K {number} f v",
                f"xclaim K g a 0 {entry} time {number * 1000 + 7919 * entry % 1000}",
                rng.choice((f"xack K g {entry}", f"xdel K {entry}", "xpending K g", "xinfo consumers K g", "xinfo groups K")),
                *[f"xreadgroup group g {rng.choice('abc')} claim 99999999 {options} streams K >"] * (rng.random() < 0.3),
            ]
        for index, line in enumerate(lines):
            got, expected = (re.sub(rb":\d{13}", b"", comparable(client.run(*line.split()))) for client in (ours, theirs))
            assert not index or got == expected, line


def test_the_sequences_have_every_newer_data_command() -> None:
    rng = random.Random(1)
    table = built_in_commands()
    entries = [each for entry in table.commands.values() for each in (entry, *entry.subcommands.values())]
    on_keys = [each for each in entries if each.has_keys and not each.name.startswith("hypercache.")]
    newer = {each.name for each in on_keys if tuple(map(int, each.since.split("."))) >= (7, 2)}
    requests = [*(any_command(rng, malformed=False) for _ in range(5000)), *NEWER_STRINGS.requests(), *NEWER_STREAMS.requests()]
    requests += [*VALKEY_ONLY, *LIST_MOVES]
    assert newer <= {entry.name for request in requests if (entry := table.resolve(request)) is not None}


@pytest.mark.parametrize("level", ["async", "raft"])
def test_newer_commands_are_answered_as_the_peer_does(
    start_node: Callable[..., NodeProcess], peer: tuple[str, SocketClient], seed: int, level: str
) -> None:
    name, theirs = peer
    rng = random.Random(seed)
    with closing(SocketClient(start_node().resp_port)) as ours:
        if level != "async":
            assert ours.run("hypercache.store", "create", "books", "level", level) == b"+OK\r\n"
            assert ours.run("select", "books") == b"+OK\r\n"
        for number in range(SEQUENCES_COUNT):
            for client in (ours, theirs):
                client.run("hello", 2 + number % 2)
                for command in ([b"del", b"K", b"L", b"Z"], *STATES[number % len(STATES)]):
                    client.run(*command)
            # Redis and Valkey disagree on which malformed commands are errors. HyperCache follows Redis.
            commands = [any_command(rng, malformed=name == "Redis") for _ in range(COMMANDS_COUNT)]
            if name == "Valkey":
                commands += rng.sample(VALKEY_ONLY, 4)
            for command in commands:
                got, expected = ([client.run(*each) for each in (command, *READS)] for client in (ours, theirs))
                assert got == expected, command
