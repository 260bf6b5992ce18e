"""Frameworks that run on Redis work with HyperCache."""

from __future__ import annotations

import ast
import contextlib
import os
import re
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.certificates import TestAuthority
from tests.conftest import NodeProcess

HERE = Path(__file__).parent
INSTALLED = HERE.parents[1] / ".venv" / "frameworks"
"""Installed by `make frameworks`."""

PYTHON = INSTALLED / "bin" / "python"
PYTHON_CASES = [
    each.name
    for each in ast.parse((HERE / "cases.py").read_text()).body
    if isinstance(each, ast.FunctionDef) and ast.unparse(each).startswith(f"def {each.name}() -> None:")
]
PACKAGES = INSTALLED / "node" / "node_modules"
NODE_CASES = re.findall(r"^  async (\w+)\(\) {$", (HERE / "cases.js").read_text(), re.MULTILINE)

pytestmark = pytest.mark.trial


class Server(NamedTuple):
    """The server that a framework connects to.

    Attributes:
        url: the server's URL.
        prefix: the prefix of all keys.
        environment: the variables that make a program trust the server's certificate.
    """

    url: str
    prefix: str
    environment: dict[str, str]


@pytest.fixture(scope="module", params=["one_node", "three_nodes", "password_and_tls"])
def server(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("nodes")
    with contextlib.ExitStack() as nodes:

        def start(name, *options):
            node = NodeProcess(directory / name, "--resp", "0", "--listen", "0", "--admin", "off", *options)
            nodes.callback(node.kill)
            return node.wait_ready()

        if request.param == "password_and_tls":
            files = TestAuthority(directory).node(1)
            settings = ("resp.password=secret", f"resp_tls.certificate={files.certificate}", f"resp_tls.key={files.key}")
            node = start("first", *(part for each in settings for part in ("--set", each)))
            trust = dict.fromkeys(("SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS"), str(files.ca))
            yield Server(f"rediss://:secret@localhost:{node.resp_port}/0", "", trust)
            return
        node = start("first")
        url = f"redis://127.0.0.1:{node.resp_port}/0"
        if request.param == "one_node":
            yield Server(url, "", {})
            return
        for name in ("second", "third"):
            start(name, "--join", node.cluster)
        yield Server(url, "{app}", {})


def run(server, name, directory, *command, **environment):
    ran = subprocess.run(
        [*command, server.url, name, server.prefix],
        cwd=directory,
        env={**os.environ, **server.environment, **environment},
        timeout=240,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        check=False,
    )
    assert not ran.returncode, ran.stdout.decode()


@pytest.mark.skipif(not (INSTALLED / ".installed").exists(), reason="`make frameworks` could not install them")
@pytest.mark.parametrize("name", PYTHON_CASES)
def test_a_framework_of_python_works(server, name, tmp_path):
    run(server, name, tmp_path, PYTHON, HERE / "cases.py")


@pytest.mark.skipif(
    not (INSTALLED / "node" / ".installed").exists(), reason="`make frameworks` could not install them: it takes npm and Node.js 20"
)
@pytest.mark.parametrize("name", NODE_CASES)
def test_a_framework_of_node_js_works(server, name, tmp_path):
    run(server, name, tmp_path, "node", HERE / "cases.js", NODE_PATH=str(PACKAGES))
