"""``hypercache status`` against a fake admin port."""

import json
import ssl
import time
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from typing import TYPE_CHECKING, Any

import pytest
from click.testing import CliRunner, Result

from hypercache.admin.health import assess
from hypercache.cli import main
from hypercache.cluster_state.commands import BeginPlan, CreateStore, SetMemberState
from hypercache.cluster_state.plans import PlanData, encode_plan
from hypercache.cluster_state.report import GroupStatus, status_report
from hypercache.cluster_state.ring_actions import PlanProgress
from hypercache.cluster_state.state import MemberState, RingMember
from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.auth.issuing import Authority, make_authority
from tests.cluster_state.plane import founded, node
from tests.conftest import free_port

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


class Port:
    """A fake admin port."""

    def __init__(self, context: ssl.SSLContext | None = None) -> None:
        self.status = 200
        self.body = b""
        self.asked: list[str] = []
        port = self

        class Handler(BaseHTTPRequestHandler):
            """Returns the response that the test set."""

            def do_GET(self) -> None:
                port.asked.append(self.path)
                self.send_response(port.status)
                self.send_header("content-length", str(len(port.body)))
                self.end_headers()
                self.wfile.write(port.body)

            def handle(self) -> None:
                """Ignore client disconnects. The test decides whether they are errors."""
                with suppress(OSError):
                    super().handle()

            def log_message(self, *args: Any, **kwargs: Any) -> None:
                """Suppress logging."""

        self.server = HTTPServer(("127.0.0.1", 0), Handler)
        if context is not None:
            self.server.socket = context.wrap_socket(self.server.socket, server_side=True)
        self.address = f"127.0.0.1:{self.server.server_port}"
        self.thread = Thread(target=self.server.serve_forever, kwargs={"poll_interval": 0.01})

    def serve(self, report: dict[str, Any], status: int = 200) -> None:
        self.status, self.body = status, json.dumps(report).encode()


@contextmanager
def serving(context: ssl.SSLContext | None = None) -> Iterator[Port]:
    port = Port(context)
    port.thread.start()
    try:
        yield port
    finally:
        port.server.shutdown()
        port.thread.join()
        port.server.server_close()


@pytest.fixture
def port() -> Iterator[Port]:
    with serving() as port:
        yield port


def file(directory: Path, name: str, content: bytes) -> str:
    path = directory / name
    path.write_bytes(content)
    return str(path)


def run(*options: str) -> Result:
    return CliRunner(env={"COLUMNS": "200", "http_proxy": "http://127.0.0.1:1"}).invoke(main, ["status", *options])


def cluster_report(status: dict[str, Any]) -> dict[str, Any]:
    """Return `/cluster` for a status, as if no member had sent its report."""
    for member in status["members"]:
        member.update(report=None, report_error="no response", lag_seconds=None, clock_offset_ms=None, round_trip_ms=None)
    return status | {"health": assess(status)}


def report() -> dict[str, Any]:
    plane = founded(2)
    plane.apply(node(3, name="[red]tricky[/]", address=""))
    plane.apply(SetMemberState(1, MemberState.UP))
    plane.apply(SetMemberState(2, MemberState.DOWN))
    plane.apply(CreateStore("bank", "raft", maxmemory=4096))
    plane.apply(CreateStore("wide", "async"))
    plane.apply(BeginPlan("n3 [b]joined[/b]", encode_plan(PlanData((RingMember(1, 128), RingMember(3, 64))))))
    status = GroupStatus(
        1,
        "n1",
        role="leader",
        leader=1,
        term=9,
        commit=120,
        applied=118,
        voters=(1, 2),
        learners=(3,),
        match={2: 99},
        suspects={2: {1}},
        progress={3: PlanProgress(plane.index, 1, 12, 99)},
        slots={1: 16384},
    )
    return cluster_report(status_report(plane.state, status))


def test_a_dead_link_is_shown_with_its_relay(port: Port) -> None:
    port.serve(report() | {"dead_links": [{"between": [1, 3], "relay": 2}]})
    assert "the link between n1 and [red]tricky[/] is dead; n2 relays it" in run("--admin", port.address).output


def test_tables_show_members_states_the_leader_and_the_stores(port: Port) -> None:
    port.serve(report())
    result = run("--admin", port.address)
    assert (result.exit_code, port.asked) == (0, ["/cluster"])
    lines = [line.split() for line in result.output.splitlines()]
    assert ["leader", "n1,", "term", "9"] in lines
    assert "ring version 6" in result.output
    assert "commit 120, applied 118" in result.output
    assert ["n1", "1", "up", "leader", "10.0.0.1:7379", "120", "-"] in lines
    assert ["n2", "2", "down", "voter", "10.0.0.2:7379", "99", "n1"] in lines
    assert ["[red]tricky[/]", "3", "joining", "learner", "-", "-", "-"] in lines
    assert ["bank", "raft", "all", "4096", "none", "-"] in lines
    assert ["wide", "async", "3", "-", "none", "-"] in lines
    assert ["n1", "128", "128", "16384", "yes", "-"] in lines
    assert ["[red]tricky[/]", "0", "64", "-", "no", "12", "of", "99"] in lines
    assert "n3 [b]joined[/b]" in result.output
    assert "disk is full" not in result.output


def test_json_output_is_the_report_of_the_node(port: Port) -> None:
    port.serve(report())
    result = run("--admin", port.address, "--json")
    assert result.exit_code == 0
    assert json.loads(result.output) == report()


def test_a_cluster_without_a_leader_and_a_full_disk_are_named(port: Port) -> None:
    told = report()
    port.serve(told | {"leader": 0, "node": told["node"] | {"disk_full": True}})
    output = run("--admin", port.address).output
    assert "leader none known" in output
    assert "its disk is full" in output


def three_nodes(*, leader: int, unreachable: set[int], role: str = "follower") -> dict[str, Any]:
    plane = founded(3)
    for node_id in (1, 2, 3):
        plane.apply(SetMemberState(node_id, MemberState.UP))
    status = GroupStatus(1, "n1", role, leader, voters=(1, 2, 3), unreachable=unreachable)
    return cluster_report(status_report(plane.state, status))


def test_unreachable_members_are_unknown_and_a_lost_majority_is_an_error(port: Port) -> None:
    port.serve(three_nodes(leader=0, unreachable={2, 3}))
    result = run("--admin", port.address)
    states = [line.split()[:3] for line in result.output.splitlines()]
    assert [each for each in states if each[1] in "123"] == [["n1", "1", "up"], ["n2", "2", "unknown"], ["n3", "3", "unknown"]]
    assert "cannot reach a majority" in result.output
    assert result.exit_code == run("--admin", port.address, "--json").exit_code == 3


@pytest.mark.parametrize(
    ("view", "codes"),
    [
        ({"leader": 1, "unreachable": set()}, (0, 0)),
        ({"leader": 1, "unreachable": {3}}, (0, 4)),
        ({"leader": 1, "unreachable": {2, 3}}, (3, 3)),
        ({"leader": 0, "unreachable": set()}, (3, 3)),
        ({"leader": 0, "unreachable": set(), "role": "proxy"}, (0, 0)),
        ({"leader": 0, "unreachable": {2, 3}, "role": "proxy"}, (3, 3)),
    ],
)
def test_exit_status_without_and_with_strict(port: Port, view: dict[str, Any], codes: tuple[int, int]) -> None:
    port.serve(three_nodes(**view))
    assert (run("--admin", port.address).exit_code, run("--admin", port.address, "--strict").exit_code) == codes


def test_a_node_that_knows_no_cluster_says_so(port: Port) -> None:
    port.serve({"error": "this node has not joined a cluster yet"}, 503)
    result = run("--admin", port.address)
    assert result.exit_code == 1
    assert result.output == f"Error: {port.address} answers 503: this node has not joined a cluster yet\n"


@pytest.mark.parametrize("command", ["status", "doctor", "top"])
def test_a_member_of_a_release_before_0_7_0_is_refused(port: Port, command: str) -> None:
    told = report()
    told["members"][0]["report"], told["members"][1]["report"] = {"version": "0.7.0"}, {"version": "0.6.0"}
    port.serve(told)
    result = CliRunner().invoke(main, [command, "--admin", port.address])
    assert result.exit_code == 1
    assert result.output == "Error: n2 runs HyperCache 0.6.0; upgrade it to 0.7.0 with the tools of that release\n"


def test_a_missing_page_is_not_replaced_by_another(port: Port) -> None:
    port.serve({}, 404)
    result = run("--admin", port.address)
    assert (result.exit_code, result.output, port.asked) == (1, f"Error: {port.address} answers 404 Not Found\n", ["/cluster"])


@pytest.mark.parametrize("body", [b"", b"<html>", b"[]", b'{"status": "serving"}', b"\xff"])
def test_response_from_another_service_is_reported(port: Port, body: bytes) -> None:
    port.body = body
    result = run("--admin", port.address)
    assert result.exit_code == 1
    assert "not the admin port" in result.output


def test_connection_error_suggests_options() -> None:
    address = f"127.0.0.1:{free_port()}"
    result = run("--admin", address)
    assert result.exit_code == 1
    assert result.output.startswith(f"Error: no node answers at {address}: ")
    assert "--admin HOST:PORT, or --tls" in result.output


@pytest.mark.parametrize("options", [("--admin", "nowhere"), ("--ca", "/nonexistent/ca.pem"), ("--certificate", "/nonexistent")])
def test_options_that_cannot_be_used_are_named(options: tuple[str, str]) -> None:
    result = run(*options)
    assert result.exit_code == 1
    assert result.output.startswith("Error: ")
    assert "Traceback" not in result.output


def test_tls_port_is_queried_with_the_given_ca_and_certificate(tmp_path: Path) -> None:
    made = make_authority("ca", time.time())
    authority = Authority(made)
    ca = file(tmp_path, "ca.pem", made.certificate)
    server = authority.issue_node(CertificateIdentity(7, 1), time.time(), hosts=["127.0.0.1"])
    client = authority.issue_client("ada", time.time())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file(tmp_path, "server.pem", server.certificate), file(tmp_path, "server.key", server.key))
    context.load_verify_locations(ca)
    context.verify_mode = ssl.CERT_REQUIRED
    with serving(context) as port:
        port.serve(report())
        shown = ("--certificate", file(tmp_path, "ada.pem", client.certificate), "--key", file(tmp_path, "ada.key", client.key))
        assert run("--admin", port.address, "--ca", ca, *shown, "--json").exit_code == 0
        for options in (("--ca", ca), ("--tls",), ()):
            result = run("--admin", port.address, *options)
            assert (result.exit_code, port.asked) == (1, ["/cluster"])
            assert result.output.startswith("Error: ")


def test_ids_and_addresses_are_never_truncated(port: Port) -> None:
    told = report()
    long = told["members"][0] | {
        "id": (1 << 64) - 1,
        "address": "a-host-with-a-long-name.example.com:7379",
        "suspected_by": [1, 2] * 20,
    }
    port.serve(told | {"members": [*told["members"], long]})
    output = run("--admin", port.address).output
    assert str((1 << 64) - 1) in output
    assert "a-host-with-a-long-name.example.com:7379" in output
    assert "n1, n2, n1" in output
