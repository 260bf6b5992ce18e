"""What README.md, docs/ and examples/ of the first release let one do with nodes, done to this version.

`plugin/` is a distribution with one plug-in of every kind, as that release's pages show them; `surface.json` has the commands,
settings, messages, options, metrics and figures that it had.
"""

import json
import os
import re
import shutil
import socket
import struct
import subprocess
import time
import urllib.request
import zlib
from contextlib import closing
from typing import TYPE_CHECKING, Any

import pytest
from click.testing import CliRunner

from hypercache.changes.stamps import make_stamp
from hypercache.cli import main
from hypercache.wire import Operation
from hypercache.wire.messages import DONE, ReplicateData
from tests.harness.outside_peer import Peer
from tests.released.nodes import BIN, HERE, Client, Node, ReplyError, stop, until

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    Start = Callable[..., None]

pytestmark = pytest.mark.process
WITH_PLUGINS = {"PYTHONPATH": os.pathsep.join(filter(None, [str(HERE / "plugin"), os.environ.get("PYTHONPATH")]))}
TOOLS = [
    *("", "inspect", "encode", "schema", "certs ca", "certs node", "certs client", "keygen", "status", "plugins"),
    *("config show", "config validate", "rebalance"),
]


def tool(*arguments: object, status: int = 0, given: bytes | None = None) -> str:
    """Run a command of `hypercache` here; return what it prints."""
    run = CliRunner().invoke(main, list(map(str, arguments)), input=given)
    assert run.exit_code == status, f"{arguments}: {run.output}"
    return run.stdout


def program(name: str, *arguments: str) -> str:
    """Run a program of the installation that finds the plug-ins; return what it prints."""
    run = subprocess.run(
        [str(BIN / name), *arguments], capture_output=True, text=True, env={**os.environ, **WITH_PLUGINS}, timeout=60
    )
    assert run.returncode == 0, run.stderr
    return run.stdout


def frame(kind: int, payload: bytes) -> bytes:
    return struct.pack(">4sBBII", b"HCRA", 1, kind, len(payload), zlib.crc32(payload)) + payload


def ask(data: bytes, *, delay_ms: int = 0) -> bytes:
    """Return a message of the plug-in."""
    return frame(0xA0, struct.pack(">HI", delay_ms, len(data)) + data)


def with_plugins(directory: Path, **options: Any) -> Node:
    return Node(directory, environment=WITH_PLUGINS, **options)


def answer(client: Client, *command: object) -> Any:
    """Return the reply when it is no error any more: right after a start, or a change of members, some commands are refused."""
    return until(lambda: not isinstance(reply := client.ask(*command), ReplyError) and [reply])[0]


# The command line


def test_keys_and_certificates_are_made(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert 'auth = "hmac"' in tool("keygen", "keys")
    tool("keygen", "--node", 5, "--days", 10, "--from", "2030-01-01", "--id", "mine", "keys")
    keys = [json.loads(line) for line in (tmp_path / "keys").read_text().splitlines() if line and line[0] != "#"]
    assert keys[1].keys() >= {"id", "node", "from", "to", "key"}
    assert (keys[1]["id"], keys[1]["node"]) == ("mine", 5)
    tool("certs", "ca", "--dir", "certs", "--days", 100, "--name", "Ours")
    tool("certs", "ca", "--dir", "certs", "--force")
    node = ("certs", "node", "--dir", "certs", "--cluster", 77, "--node", 1)
    tool(*node, "--host", "localhost", "--host", "127.0.0.1", "--days", 9)
    tool(*node, "--force")
    tool("certs", "client", "--dir", "certs", "--name", "billing", "--days", 9)
    made = {path.name for path in (tmp_path / "certs").iterdir()}
    assert made >= {"ca.pem", "ca.key", "node-1.pem", "node-1.key", "client-billing.pem", "client-billing.key"}


def test_frames_are_inspected_and_encoded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    beat = frame(0x32, struct.pack(">QQII", 7, 8, 9, 0))
    (tmp_path / "capture.bin").write_bytes(beat * 2)
    said = tool("inspect", "--json", "capture.bin")
    rows = [json.loads(line) for line in said.splitlines()]
    assert [(row["name"], row["valid"], row["fields"]["node_id"]) for row in rows] == [("Heartbeat", True, 7)] * 2
    assert CliRunner().invoke(main, ["encode"], input=said).stdout_bytes == beat * 2
    assert "Heartbeat" in tool("inspect", "capture.bin")
    assert "Heartbeat" in tool("inspect", "--hex", "-", given=beat.hex().encode())
    tool("inspect", "-", given=b"garbage", status=1)
    ip = struct.pack(">BBHHHBBH4s4s", 0x45, 0, 40 + len(beat), 0, 0, 64, 6, 0, bytes(4), bytes(4))
    packet = ip + struct.pack(">HHIIBBHHH", 1, 2, 1, 0, 0x50, 0x18, 0, 0, 0) + beat
    head = struct.pack("<IHHiIII", 0xA1B2C3D4, 2, 4, 0, 0, 65535, 101)
    (tmp_path / "capture.pcap").write_bytes(head + struct.pack("<IIII", 0, 0, len(packet), len(packet)) + packet)
    assert "Heartbeat" in tool("inspect", "--pcap", "capture.pcap")
    assert "Heartbeat" in tool("schema")


def test_settings_are_checked_and_shown_and_plugins_found(tmp_path: Path) -> None:
    ours, wrong = tmp_path / "ours.toml", tmp_path / "wrong.toml"
    ours.write_text('[memory]\nmaxmemory = "1gb"\n[plugins]\ndisabled = ["released-tally"]\n')
    wrong.write_text("[memory]\nmaxmemry = 1\n")
    tool("config", "validate", ours)
    tool("config", "validate", wrong, status=1)
    shown = json.loads(tool("config", "show", "--config", ours, "--set", "memory.policy=lru", "--json"))
    assert (shown["memory"]["maxmemory"], shown["memory"]["policy"]) == (1 << 30, "lru")
    assert "[memory]" in tool("config", "show")
    found = json.loads(program("hypercache", "plugins", "--json"))
    assert (len(found["found"]), found["failed"]) == (10, [])
    assert "released-tally" in program("hypercache", "plugins", "--config", str(ours), "--set", "plugins.strict=true")


# A cluster whose nodes have all plug-ins


def names_in(text: str, pattern: str) -> list[str]:
    return sorted(set(re.findall(pattern, text, re.MULTILINE)))


def without_ids(name: str) -> str:
    """Return the name of a figure, which may hold a member's id."""
    return re.sub(r"\d{6,}", "ID", name)


def sections_of(info: bytes) -> dict[str, list[str]]:
    sections: dict[str, list[str]] = {}
    for line in info.decode().splitlines():
        if line.startswith("# "):
            names = sections[line[2:]] = []
        elif ":" in line:
            names.append(without_ids(line.partition(":")[0]))
    return sections


def surface_of(node: Node, client: Client) -> dict[str, Any]:
    """Return the names that there are, as `surface.json` has them."""
    client("HYPERCACHE.STORE", "CREATE", "named", "LEVEL", "quorum")
    schema = json.loads(tool("schema", "--json"))
    options = {name: names_in(tool(*name.split(), "--help"), r"(?:^| )(--[a-z-]+)") for name in TOOLS}
    options["twistd"] = names_in(program("twistd", "hypercache", "node", "--help"), r"^ .*?(--[a-z-]+)")
    status = node.json("/status")
    return {
        "commands": {
            name.decode(): [arity, sorted(flag.decode() for flag in flags), *keys]
            for name, arity, flags, *keys in (entry[:6] for entry in client("COMMAND"))
        },
        "settings": json.loads(tool("config", "show", "--json")),
        "messages": {each["name"]: [each["type"], each["parts"]] for each in schema["messages"]},
        "options": options,
        "metrics": names_in(node.http("/metrics").decode(), r"^# TYPE (\S+)"),
        "stats": {
            name: list(map(without_ids, each)) if isinstance(each, dict) else [] for name, each in node.json("/stats").items()
        },
        "status": {name: list(each[0]) if name in ("members", "ring", "stores") else [] for name, each in status.items()},
        "info": sections_of(client("INFO", "everything")),
        "parameters": [name.decode() for name in client("CONFIG", "GET", "*")[::2]],
    }


def gone_from(then: dict[str, Any], now: dict[str, Any]) -> list[str]:
    """Return what there was and is no more, or of commands and messages is otherwise."""
    gone = []
    for section, names in then.items():
        present = now[section]
        gone += [f"{section}: {name}" for name in names if name not in present]
        if isinstance(names, dict):
            for name in names.keys() & present.keys():
                if section in ("commands", "messages"):
                    gone += [f"{section}: {name} was {names[name]}"] if present[name] != names[name] else []
                else:
                    gone += [f"{section}: {name}: {each}" for each in names[name] or () if each not in present[name]]
    return gone


def check_eviction(nodes: list[Node], client: Client) -> None:
    """Have the policy of the plug-in choose what goes."""
    assert client("CONFIG", "GET", "maxmemory-policy") == [b"maxmemory-policy", b"released-tmp-first"]
    for node in nodes:
        with node.client() as own:
            own("CONFIG", "SET", "maxmemory", 8_000_000)
    client.pipeline([("SET", f"{kind}:{number}", "x" * 20_000) for number in range(300) for kind in ("kept", "tmp")])
    kept, tmp = (sum(client.pipeline([("EXISTS", f"{kind}:{number}") for number in range(300)])) for kind in ("kept", "tmp"))
    assert kept > 2 * tmp
    for node in nodes:
        with node.client() as own:
            own("CONFIG", "SET", "maxmemory", 0)


def check_operators_port(node: Node) -> None:
    address = f"127.0.0.1:{node.admin}"
    tables = tool("status", "--admin", address)
    assert "leader" in tables
    assert "vnodes" in tables
    assert len(json.loads(tool("status", "--admin", address, "--json"))["members"]) == 2
    tool("rebalance", "--admin", address)
    tool("rebalance", "--watch", "--every", "0.2", "--admin", address)
    assert set(node.json("/")) >= {"/health", "/metrics", "/stats", "/status"}
    assert node.json("/health") == {"status": "serving"}
    request = urllib.request.Request(f"http://{address}/metrics", headers={"Accept": "application/openmetrics-text"})
    with urllib.request.urlopen(request) as metrics:
        assert metrics.read().endswith(b"# EOF\n")


def test_a_cluster_with_plugins_serves_and_its_tools_and_names_are_those_of_the_release(tmp_path: Path, start: Start) -> None:
    (tmp_path / "passphrase").write_text("correct horse battery staple\n")
    trusted = ["security.auth=released-passphrase", f"security.key_file={tmp_path / 'passphrase'}"]
    config = tmp_path / "one.toml"
    config.write_text(
        '[cluster]\nsharding = "on"\n'
        '[memory]\npolicy = "released-tmp-first"\n'
        '[loading]\nloader = "released-greeter"\nstores = ["default"]\n'
        '[tracing]\nexport = "console"\n'
    )
    one = with_plugins(tmp_path / "one", settings=trusted, arguments=["--name", "one", "-c", str(config)])
    two = with_plugins(tmp_path / "two", settings=[*trusted, "memory.policy=released-tmp-first", "cluster.sharding=on"], join=[one])
    two.arguments = ["--name", "two", "--advertise", f"127.0.0.1:{two.listen}"]
    proxy = with_plugins(tmp_path / "proxy", role="proxy", join=[one])
    proxy.settings = [*trusted, "proxy.near_cache=1mb", "proxy.read_from=nearest", "proxy.filters=true"]
    start(one, two)
    until(lambda: len(one.json("/status")["ring"]) == 2)
    assert {member["name"] for member in one.json("/status")["members"]} == {"one", "two"}
    with one.client() as client:
        answer(client, "SET", "greeting", "hello")
        assert answer(client, "RELEASED.REVERSE", "greeting") == b"olleh"
        assert client("RELEASED.ASK", "x") == b"default"
        assert str(client.ask("RELEASED.REFUSE")) == "ERR refused as released"
        # Node one alone has a loader: it loads the keys whose primary it is.
        loaded = {answer(client, "GET", f"greeting:{number}") for number in range(20)} - {None}
        assert loaded
        assert loaded <= {b"Hello, %d" % number for number in range(20)}
        check_eviction([one, two], client)
        with socket.create_connection(("127.0.0.1", one.listen), 10) as stranger:
            stranger.sendall(ask(b"hello"))
            refused = stranger.recv(65536)
        assert (refused[5], refused[14:16]) == (0xFF, b"\x00\x05")
        client("HYPERCACHE.TRACE", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
        client("SET", "traced", 1)
        until(lambda: "0af7651916cd43dd" in one.log.read_text(errors="replace"))
        check_operators_port(one)
        then = json.loads((HERE / "surface.json").read_text())
        # What depends on what happened to be exchanged.
        then["stats"]["messages"] = None
        # These commands have the flags of Redis now.
        then["commands"]["hello"][1] = ["allow_busy", "fast", "loading", "no_auth", "noscript", "stale"]
        then["commands"]["save"][1] = ["admin", "no_multi", "noscript"]
        then["commands"]["wait"][1] = []
        del then["settings"]["cluster"]["on_partition"], then["settings"]["cluster"]["routing"]
        del then["settings"]["proxy"]["coalesce"]
        # The separate protocol of `quorum` stores is gone, and the entries of SlotRecords have a new name.
        then["messages"]["SlotRecords"][1][-1]["entry"]["name"] = "BatchedRecord"
        gone = gone_from(then, surface_of(one, client))
        assert [each for each in gone if not re.match(r"(?i)\w+: (hypercache_)?(quorum|lease(request|response))", each)] == []
        start(proxy)
        with proxy.client() as through:
            assert answer(through, "SET", "by proxy", 1) == b"OK"
        assert client("GET", "by proxy") == b"1"
        node_id = two.json("/status")["node"]["id"]
        for change in (("WEIGHT", node_id, 64), ("DRAIN", node_id)):
            assert client("HYPERCACHE.NODE", *change) == b"OK"
            until(lambda: one.json("/status")["plan"] is None)
        until(lambda: len(one.json("/status")["ring"]) == 1)
        # While both are there: of two voters both are needed.
        assert client("HYPERCACHE.NODE", "REMOVE", node_id) == b"OK"
        until(lambda: "two" not in [member["name"] for member in one.json("/status")["members"]])
        until(lambda: "released tally of" in one.log.read_text(errors="replace"))
        client.send("SHUTDOWN")
        assert one.process.wait(30) in (0, -15)


def test_messages_of_a_plugin_are_answered_and_sent_on(tmp_path: Path, start: Start) -> None:
    one = with_plugins(tmp_path / "one")
    start(one, with_plugins(tmp_path / "two", join=[one]))
    until(lambda: len(one.json("/status")["ring"]) == 2)
    with socket.create_connection(("127.0.0.1", one.listen), 10) as peer:
        for data, told in ((b"hello", b"hello"), (b"others:", b"by request, by link")):
            peer.sendall(ask(data, delay_ms=20))
            reply = peer.recv(65536)
            assert (reply[5], reply[26:]) == (0xA1, told)


def test_the_storage_backend_of_a_plugin_gives_back_what_it_was_given(tmp_path: Path, start: Start) -> None:
    one = with_plugins(tmp_path / "one", settings=["persistence.mode=storage"])
    tier = with_plugins(tmp_path / "tier", role="storage", join=[one], settings=["storage.backend=released-memory"])
    start(one, tier)
    keys = [f"k:{number}" for number in range(100)]
    with one.client() as client:
        until(lambda: b"storage_nodes_linked:1" in client("INFO", "storage"))
        for key in keys:
            answer(client, "SET", key, key)
        until(lambda: b"storage_queue_keys:0" in client("INFO", "storage"))
    stop(one)
    shutil.rmtree(one.directory / "storage", ignore_errors=True)
    one.join = [tier]
    start(one)
    with one.client() as client:
        assert [answer(client, "GET", key) for key in keys] == [key.encode() for key in keys]
    assert tier.json("/stats")["storage"]["backend"] == "released-memory"


def test_the_resolver_of_a_plugin_merges_concurrent_versioned_writes(tmp_path: Path, start: Start) -> None:
    node = with_plugins(tmp_path / "node")
    start(node)
    with node.client() as client, closing(Peer(node.listen).say_hello()) as peer:
        answer(client, "HYPERCACHE.STORE", "CREATE", "carts", "CONFLICT", "version-vector", "RESOLVER", "released-lines")
        for writer, value in ((101, b"apples\nwine"), (102, b"apples\nbread")):
            stamp = make_stamp(int(time.time() * 1000), writer)
            assert peer.write(ReplicateData(Operation.SET, 0, "carts", b"cart", value), stamp) == DONE
        client("SELECT", "carts")
        assert client("GET", "cart") == b"apples\nbread\nwine"
