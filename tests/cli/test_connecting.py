"""All subcommands name a cluster in the same way, and explain a wrong port."""

import json
import time
from unittest.mock import patch

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.auth.issuing import Authority, make_authority
from tests.cli.test_status import file
from tests.conftest import NodeProcess, free_port, wait_until


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """Start a plain node and one with TLS. Return a function that runs a command line with their addresses filled in."""
    directory, made = tmp_path_factory.mktemp("connecting"), make_authority("ca", time.time())
    issued = Authority(made).issue_node(CertificateIdentity(7, 1), time.time(), hosts=["cache.test"])
    files = {"certificate": file(directory, "node.pem", issued.certificate), "key": file(directory, "node.key", issued.key)}
    secured = [f"--set={port}_tls.{name}={path}" for port in ("resp", "admin") for name, path in files.items()]
    names, nodes = {"ca": file(directory, "ca.pem", made.certificate), "closed": f"127.0.0.1:{free_port()}"}, []
    for prefix, options in (("", []), ("tls_", secured)):
        ports = {port: f"127.0.0.1:{free_port()}" for port in ("resp", "listen", "admin")}
        names |= {prefix + port: address for port, address in ports.items()}
        nodes.append(NodeProcess(directory / f"{prefix}node", *(f"--{port}={each}" for port, each in ports.items()), *options))

    def run(line, url=None):
        environment = {"HYPERCACHE_URL": url and url.format(**names)}
        with patch("hypercache.cli.admin_client._DEFAULT_ADMIN", names["admin"]):
            return CliRunner().invoke(main, line.format(**names).split(), env=environment, catch_exceptions=False)

    try:
        for node in nodes:
            node.wait_ready()
            wait_until(lambda node=node: "is up" in node.log.read_text())
        yield run
    finally:
        for node in nodes:
            node.kill()


def test_every_command_that_connects_has_the_same_options():
    commands = [each for command in main.commands.values() for each in getattr(command, "commands", {"": command}).values()]
    for command in commands:
        names = {each.name for each in command.params}
        if names & {"url", "admin"}:
            assert names >= {"url", "tls", "ca", "certificate", "key", "server_name"}, command.name


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize(
    ("options", "url"),
    [
        ("--url {resp}", None),
        ("", None),
        ("", "redis://{resp}"),
        ("--ca {ca} --server-name cache.test", "rediss://{tls_resp}"),
        ("--admin {admin}", "redis://{tls_resp}"),
        ("--url http://{admin}/", None),
        ("--url rediss://{tls_resp} --ca {ca} --server-name cache.test", None),
        ("--admin {tls_admin} --ca {ca} --server-name cache.test", None),
    ],
)
def test_the_report_is_read_from_either_port(run, options, url):
    assert json.loads(run(f"status --json {options}", url).output)["members"][0]["report"]["version"]
    assert run(f"rebalance {options}", url).exit_code == 0


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("command", ["status", "doctor", "top --count=1", "rebalance"])
@pytest.mark.parametrize(
    ("options", "url", "cause"),
    [
        ("", "redis://{closed}", "Connection refused"),
        ("", "http://{closed}", "Connection refused"),
        ("", "redis://{tls_resp}", "requires TLS"),
        ("", "redis://nobody:wrong@{resp}", "WRONGPASS"),
        ("", "memcached://{resp}", "is not a cache address"),
        ("--url {closed}", "redis://{resp}", "Connection refused"),
        ("--admin {closed}", "redis://{resp}", "Connection refused"),
        ("--url=", "redis://{resp}", "--url is empty"),
        ("--admin=", None, "--admin is empty"),
    ],
)
def test_a_named_server_is_the_only_one_that_is_asked(run, command, options, url, cause):
    result = run(f"{command} {options}", url)
    assert (result.exit_code, len(result.output.splitlines())) == (1, 1), result.output
    assert cause in result.output


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("export - --url {admin}", "is an admin port"),
        ("export - --url {tls_admin}", "is an admin port"),
        ("export - --url http://{admin}", "needs a client port"),
        ("export - --url cache..test:6379", "not a valid host name"),
        ("export - --url {listen}", "is a port for other nodes"),
        ("export - --url {tls_resp}", "requires TLS"),
        ("node drain x --url rediss://{resp}", "does not use TLS"),
        ("import --url {resp} --from {tls_resp}", "requires TLS"),
        ("compare --url {resp} --from {resp} --from-tls", "does not use TLS"),
        ("doctor --url rediss://{tls_resp}", "check --ca"),
        ("doctor --url {tls_resp} --ca {ca}", "--server-name"),
        ("doctor --url {tls_resp} --server-name .x", "not a valid server name"),
        ("status --admin {resp}", "is a client port"),
        ("status --admin {listen}", "is a port for other nodes"),
        ("status --admin {tls_admin}", "requires TLS"),
        ("status --admin redis://ada:secret@{resp}", "--url redis://…"),
        ("top --admin {admin} --tls", "does not use TLS"),
    ],
)
def test_a_wrong_port_gets_one_line_with_the_cause(run, line, cause):
    result = run(line)
    assert (result.exit_code, len(result.output.splitlines())) == (1, 1), result.output
    assert cause in result.output


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize(
    ("url", "scheme"), [("{resp}", "redis"), ("rediss://{tls_resp} --ca {ca} --server-name cache.test", "rediss")]
)
def test_the_advice_on_a_missing_password_keeps_tls(run, url, scheme):
    with patch("hypercache.transfer.connection.Connection._ping", return_value="NOAUTH Authentication required."):
        assert f"write {scheme}://USER:PASSWORD@" in run(f"export - --url {url}").output
