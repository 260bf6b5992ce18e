"""Data, keys, certificates and a configuration that a released version wrote: this one opens them whole, and goes on from there."""

import hashlib
import json
import ssl
import tarfile
import time
import tomllib
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from tests.released.nodes import HERE, PATIENCE_SECONDS, Client, Node, ReplyError, stop, until

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    Start = Callable[..., None]

pytestmark = pytest.mark.process
EXPECTED: dict[str, Any] = json.loads((HERE / "expected.json").read_text())
GONE = ("deleted", "expired", "flushed:0")
"""Keys that were there once."""
LATER, UNTIL_MS = "by a later version", 4_102_444_800_000
NOT_YET = ("CLUSTERDOWN", "TRYAGAIN", "LOADING", "BUSY")


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("released")
    with tarfile.open(HERE / "data.tar.xz") as archive:
        archive.extractall(directory, filter="data")
    (directory / "data/keys").chmod(0o600)
    return directory / "data"


def opened(start: Start, directory: Path, described: dict[str, Any]) -> list[Node]:
    """Start the nodes of a directory; each is told where the others are now, for a node is its id."""
    nodes = [
        Node(directory / each["dir"], role=each["role"], settings=described["settings"] if each["role"] == "node" else ())
        for each in described["nodes"]
    ]
    for node in nodes:
        node.join = [other for other in nodes if other is not node]
    start(*nodes)
    return nodes


def answered(client: Client, *commands: Sequence[Any]) -> list[Any]:
    """Return the replies to commands; those that cannot be served yet are asked again."""
    replies = [reply for at in range(0, len(commands), 50) for reply in client.pipeline(commands[at : at + 50])]
    end = time.monotonic() + PATIENCE_SECONDS
    while time.monotonic() < end:
        again = [place for place, reply in enumerate(replies) if isinstance(reply, ReplyError) and str(reply).startswith(NOT_YET)]
        if not again:
            break
        time.sleep(0.05)
        for place, reply in zip(again, client.pipeline([commands[place] for place in again]), strict=True):
            replies[place] = reply
    return replies


def shown(value: bytes | None) -> Any:
    """Return a value as `expected.json` has it."""
    if value is None:
        return None
    if len(value) <= 64:
        return value.decode("latin-1")
    return {"length": len(value), "sha256": hashlib.sha256(value).hexdigest()}


def check_store(client: Client, store: str, keys: dict[str, Any], *, partly: bool) -> None:
    assert answered(client, ("SELECT", store)) == [b"OK"], store
    names = [key.encode("latin-1") for key in keys]
    values = answered(client, *(("GET", name) for name in names))
    deadlines = answered(client, *(("PEXPIRETIME", name) for name in names))
    found = {key: [shown(value), max(0, until_ms)] for key, value, until_ms in zip(keys, values, deadlines, strict=True)}
    assert found == keys, store
    assert answered(client, *(("GET", key) for key in GONE)) == [None] * len(GONE)
    if not partly:
        assert answered(client, ("DBSIZE",)) == [len(keys)]


def told(node: Node) -> Any:
    status = node.json("/status")
    return status["cluster_id"] and status


def check(nodes: list[Node], described: dict[str, Any]) -> None:
    """Have every node say who it is, and hold every store against what it must have."""
    for node, expected in zip(nodes, described["nodes"], strict=True):
        if expected["role"] != "node":
            continue
        # Right after a start a node has yet to hear from its log which cluster it is in.
        status = until(partial(told, node))
        assert (status["node"]["id"], status["cluster_id"]) == (expected["id"], described["cluster"])
        with node.client() as client:
            for store, keys in described["stores"].items():
                check_store(client, store, keys, partly=described.get("partly", False))


@pytest.mark.parametrize("name", EXPECTED["directories"])
def test_a_data_directory_opens_whole_and_keeps_what_is_written_to_it_from_then_on(name: str, data: Path, start: Start) -> None:
    described = EXPECTED["directories"][name]
    nodes = opened(start, data / name, described)
    check(nodes, described)
    with nodes[0].client() as client:
        for store, keys in described["stores"].items():
            assert answered(client, ("SELECT", store), ("SET", LATER, name, "PXAT", UNTIL_MS)) == [b"OK", b"OK"]
            keys[LATER] = [name, UNTIL_MS]
    # How a node and a cluster go on after another start, the other directories show.
    if not name.endswith("-killed"):
        stop(*nodes)
        check(opened(start, data / name, described), described)


def check_link(start: Start, one: Node, two: Node, client_of: Callable[[Node], Client]) -> None:
    """Have two nodes meet, and share a key."""
    two.join = [one]
    start(one, two)
    until(lambda: len([each for each in two.json("/status")["members"] if each["state"] == "up"]) == 2)
    with client_of(one) as writer, client_of(two) as reader:
        assert answered(writer, ("SET", "k", "v")) == [b"OK"]
        assert answered(reader, ("GET", "k")) == [b"v"]


def test_nodes_meet_by_keys_that_were_made_then(data: Path, start: Start, tmp_path: Path) -> None:
    settings = ["security.auth=hmac", f"security.key_file={data / 'keys'}"]
    one, two = Node(tmp_path / "1", settings=settings), Node(tmp_path / "2", settings=[*settings, "node.id=7"])
    check_link(start, one, two, Node.client)


def test_nodes_and_clients_meet_by_certificates_that_were_made_then(data: Path, start: Start, tmp_path: Path) -> None:
    certs = data / "certs"
    nodes = []
    for number in (1, 2):
        files = (("certificate", f"node-{number}.pem"), ("key", f"node-{number}.key"), ("ca", "ca.pem"))
        tls = [f"{section}.{setting}={certs / file}" for section in ("cluster_tls", "resp_tls") for setting, file in files]
        settings = ["security.auth=mtls", "cluster.id=77", f"node.id={number}", "resp_tls.clients=require", *tls]
        nodes.append(Node(tmp_path / str(number), settings=settings))
    context = ssl.create_default_context(cafile=str(certs / "ca.pem"))
    context.load_cert_chain(certs / "client-billing.pem", certs / "client-billing.key")
    check_link(start, nodes[0], nodes[1], lambda node: node.client().over(context))


def test_a_configuration_means_what_it_did_and_a_node_starts_with_it(data: Path, start: Start, tmp_path: Path) -> None:
    file = data / "node.toml"
    run = CliRunner().invoke(main, ["config", "show", "--config", str(file), "--json", "--no-mask-secrets"])
    assert run.exit_code == 0, run.output
    means = json.loads(run.stdout)
    written = tomllib.loads(file.read_text())
    # It is ignored, and its value "refuse" is now the only behavior.
    del written["cluster"]["on_partition"]
    # It is ignored: only the Redis Cluster port redirects.
    del written["cluster"]["routing"]
    written.get("proxy", {}).pop("coalesce", None)
    for section, settings in written.items():
        assert {key: means[section].get(key) for key in settings} == {key: EXPECTED["config"][section][key] for key in settings}
    node = Node(tmp_path / "node", arguments=["--config", str(file)])
    start(node)
    with node.client() as client:
        assert answered(client, ("AUTH", "open sesame"), ("SET", "k", "v")) == [b"OK", b"OK"]
    assert node.json("/status")["node"]["id"] == 4711
