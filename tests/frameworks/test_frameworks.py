"""Frameworks that run on Redis work with HyperCache, with their default settings."""

from __future__ import annotations

import ast
import contextlib
import os
import re
import subprocess
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

import pytest
import redis

from tests.certificates import TestAuthority
from tests.conftest import NodeProcess, ProxyProcess, program, wait_until
from tests.frameworks.balancer import haproxy
from tests.frameworks.installed import (
    HERE,
    PACKAGES,
    PYTHON,
    SEARCH_CASES,
    SEARCH_WITHOUT_SENTINEL,
    needs,
    needs_node_js,
    needs_python,
    search_command,
)

PYTHON_CASES = [
    each.name
    for each in ast.parse((HERE / "cases.py").read_text()).body
    if isinstance(each, ast.FunctionDef) and ast.unparse(each).startswith(f"def {each.name}() -> None:")
]
NODE_CASES = re.findall(r"^  async (\w+)\(\) {$", (HERE / "cases.js").read_text(), re.MULTILINE)
NOT_APPLICABLE = {
    **{("sentinel", name): "it has no Sentinel support" for name in ("aiocache", *SEARCH_WITHOUT_SENTINEL)},
    ("sentinel", "ioredisCluster"): "it is a cluster client",
    ("balancer", "ioredisCluster"): "it is a cluster client",
    ("proxy", "ioredisCluster"): "it is a cluster client",
}

pytestmark = pytest.mark.ecosystem


class Server(NamedTuple):
    """The server that a framework connects to.

    Attributes:
        url: the server's URL.
        environment: the variables that make a program trust the server's certificate.
    """

    url: str
    environment: dict[str, str]


@pytest.fixture(scope="module")
def start(tmp_path_factory):
    directory = tmp_path_factory.mktemp("nodes")
    with contextlib.ExitStack() as nodes:

        def start(name, *options, kind=NodeProcess):
            node = kind(directory / name, "--resp", "0", "--listen", "0", "--admin", "off", *options)
            nodes.callback(node.kill)
            return node.wait_ready()

        yield start


@pytest.fixture(scope="module")
def single(start):
    return start("single")


@pytest.fixture(scope="module")
def secured(start, tmp_path_factory):
    files = TestAuthority(tmp_path_factory.mktemp("certificates")).node(1)
    settings = ("resp.password=secret", f"resp_tls.certificate={files.certificate}", f"resp_tls.key={files.key}")
    return start("secured", *(part for each in settings for part in ("--set", each))), str(files.ca)


@pytest.fixture(scope="module")
def cluster(start):
    """Return three nodes and a proxy."""
    first = start("first")
    others = [start(name, "--join", first.cluster) for name in ("second", "third")]
    return [first, *others], start("proxy", "--join", first.cluster, kind=ProxyProcess)


@pytest.fixture(scope="module")
def balancer(cluster, tmp_path_factory):
    """Return the port of HAProxy, once it spreads three connections over the three nodes."""
    ports = {node.resp_port for node in cluster[0]}

    def spreads():
        with contextlib.ExitStack() as stack, contextlib.suppress(redis.ConnectionError):
            return {stack.enter_context(redis.Redis(port=port)).info("server")["tcp_port"] for _ in ports} == ports

    with haproxy(tmp_path_factory.mktemp("haproxy"), ports) as port:
        wait_until(spreads)
        yield port


@pytest.fixture(params=["one_node", "password_and_tls", "another_node", "balancer", "proxy", "sentinel"])
def server(request):
    """Return an empty server. In the cluster, the default store is sharded, as it is before an application first uses it."""
    name = request.node.callspec.params.get("name")
    if reason := NOT_APPLICABLE.get((request.param, name)):
        pytest.skip(f"not applicable: {reason}")
    port_of = attrgetter("cluster_clients_port" if name == "ioredisCluster" else "resp_port")
    if request.param == "password_and_tls":
        node, authority = request.getfixturevalue("secured")
        url = f"rediss://:secret@localhost:{port_of(node)}/0"
        with redis.Redis.from_url(url, ssl_ca_certs=authority) as client:
            client.flushall()
        return Server(url, dict.fromkeys(("SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS"), authority))
    if request.param == "one_node":
        node = request.getfixturevalue("single")
        with redis.Redis(port=node.resp_port) as client:
            client.flushall()
        return Server(f"redis://127.0.0.1:{port_of(node)}/0", {})
    nodes, proxy = request.getfixturevalue("cluster")
    with redis.Redis(port=nodes[0].resp_port) as client:
        client.flushall()
        _, port = client.sentinel_get_master_addr_by_name("mymaster")
    if request.param == "sentinel":
        return Server("sentinel://" + ",".join(node.resp for node in nodes), {})
    if request.param == "balancer":
        return Server(f"redis://127.0.0.1:{request.getfixturevalue('balancer')}/0", {})
    node = proxy if request.param == "proxy" else next(node for node in nodes if node.resp_port != port)
    return Server(f"redis://127.0.0.1:{port_of(node)}/0", {})


def run(server, directory, *command, name="", **environment):
    ran = subprocess.run(
        [*command, server.url, name],
        cwd=directory,
        env={**os.environ, **server.environment, **environment},
        timeout=240,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        check=False,
    )
    assert not ran.returncode, ran.stdout.decode()


@needs_python
@pytest.mark.parametrize("name", PYTHON_CASES)
def test_a_framework_of_python_works(server, name, tmp_path):
    run(server, tmp_path, PYTHON, HERE / "cases.py", name=name)


@pytest.mark.parametrize(
    ("environment", "name"), [pytest.param(each, name, marks=needs(each)) for each, names in SEARCH_CASES.items() for name in names]
)
def test_a_library_for_json_and_search_works(server, environment, name, tmp_path):
    run(server, tmp_path, *search_command(environment), name=name)


@needs_python
def test_the_django_backend_works(single, tmp_path):
    run(Server(f"redis://{single.resp}/0", {}), tmp_path, PYTHON, HERE / "django_backend.py", PYTHONPATH=str(HERE.parents[1]))


@needs_python
def test_cached_works_with_the_decorators_and_collections_of_libraries(single, tmp_path):
    with redis.Redis(port=single.resp_port) as client:
        client.flushall()
    run(Server(f"redis://{single.resp}/0", {}), tmp_path, PYTHON, HERE / "cached_libraries.py", PYTHONPATH=str(HERE.parents[1]))


@needs_node_js
@pytest.mark.parametrize("name", NODE_CASES)
def test_a_framework_of_node_js_works(server, name, tmp_path):
    run(server, tmp_path, "node", HERE / "cases.js", name=name, NODE_PATH=str(PACKAGES))


def test_sidekiq_works(server, tmp_path):
    program("sidekiq", "ruby-sidekiq")
    run(server, tmp_path, "ruby", HERE / "sidekiq_case.rb")


@pytest.mark.skipif(not Path("/usr/share/php/Illuminate/Queue").exists(), reason="`make frameworks` could not install Laravel")
def test_laravel_works(server, tmp_path):
    run(server, tmp_path, program("php", "php-cli"), HERE / "laravel_case.php")
