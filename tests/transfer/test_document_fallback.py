"""From a running server, a document whose encoding cannot be read is copied with JSON.GET."""

import subprocess
from pathlib import Path

import pytest

from tests.conftest import program
from tests.transfer.data import FAR, hypercache
from tests.transfer.notifications import support
from tests.transfer.test_follow import importing, run, source_server, url

pytestmark = pytest.mark.trial


@pytest.fixture(scope="module")
def module(tmp_path_factory):
    path = tmp_path_factory.mktemp("module") / "documents.so"
    subprocess.run([program("cc", "gcc"), "-shared", "-fPIC", "-o", path, Path(__file__).with_name("documents.c")], check=True)
    return str(path)


@pytest.fixture
def source(tmp_path, module):
    with source_server(tmp_path / "source", "--loadmodule", module) as port:
        run(
            port,
            "ACL SETUSER importer +json.get +function|dump",
            "JSON.SET readable $ 7",
            "JSON.SET first $ [1]",
            f"PEXPIREAT first {FAR}",
        )
        run(port, "SELECT 3", 'JSON.SET second $ {"a":2}')
        yield port


@pytest.fixture
def port(node):
    run(node.resp_port, "CONFIG SET import-mode no", "FLUSHALL")
    return node.resp_port


def assert_copied(port):
    assert (run(port, "JSON.MGET readable first ."), run(port, "PEXPIRETIME first")) == ([b"7", b"[1]"], FAR)
    assert (run(port, "SELECT 3", "JSON.GET second"), run(port, "SELECT 3", "PEXPIRETIME second")) == (b'{"a":2}', -1)


@pytest.mark.parametrize("rule", ["+psync", "-psync"])
def test_documents_are_copied_with_their_deadlines_and_compare_equal(source, port, rule):
    run(source, f"ACL SETUSER importer {rule}")
    assert hypercache(port, "import", "--from", url(source))["keys"] == 3
    assert_copied(port)
    hypercache(port, "compare", "--from", url(source))


@pytest.mark.parametrize("rule", ["+psync", "-psync"])
def test_without_json_get_only_the_unreadable_documents_are_left_out(source, port, rule):
    run(source, f"ACL SETUSER importer -json.get {rule}")
    result = hypercache(port, "import", "--from", url(source), status=3)
    assert (result["keys"], [each["examples"] for each in result["omitted"]]) == (1, [["first", "second"]])
    assert run(port, "JSON.GET readable") == b"7"


def test_documents_are_followed_without_psync(source, port):
    run(source, "ACL SETUSER reader on >PASSWORD ~* &* +@all -psync")
    with support.importing(source, port, "tracking") as follow:
        assert "in sync" in follow("JSON.SET later $ [4]")
    assert_copied(port)
    assert run(port, "JSON.GET later") == b"[4]"


def test_followed_documents_are_copied_as_of_their_place_in_the_stream(source, port):
    run(source, "JSON.SET deleted $ []", "JSON.SET replaced $ []", "JSON.SET moved $ [3]")
    with importing(source, port) as follow:
        run(source, "DEL deleted", "SET replaced string", "RENAME moved renamed", "JSON.OTHER later $ [4]")
        assert follow().splitlines()[-1].startswith("in sync")
    assert_copied(port)
    assert (run(port, "JSON.MGET renamed later ."), run(port, "GET replaced")) == ([b"[3]", b"[4]"], b"string")
    assert run(port, "EXISTS deleted moved") == 0


def test_next_run_does_not_resume_after_documents_that_were_not_copied(source, port):
    def die(*_):
        raise KeyboardInterrupt

    with importing(source, port) as follow, pytest.MonkeyPatch.context() as patch:
        patch.setattr("hypercache.transfer.psync.recopy.Recopier.write", die)
        follow()
    with importing(source, port) as follow:
        assert "started again" in follow()
    assert_copied(port)
