"""The password changes while clients log in, on nodes and on the workers of a proxy."""

import hashlib
import json
import signal
import threading
from contextlib import closing
from typing import TYPE_CHECKING

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.cli.doctor import doctor
from tests.conftest import wait_until
from tests.harness.processes import ProcessCluster, SocketClient

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.harness.processes import Member

pytestmark = [pytest.mark.process, pytest.mark.trial]


def publish(secret: Path, password: str, second: str = "") -> None:
    """Replace both files at once, as the kubelet does."""
    version = secret.with_name(f"{password}-{second}")
    version.mkdir(exist_ok=True)
    (version / "password").write_text(password)
    if second:
        (version / "second-password").write_text(second)
    link = secret.with_name("link")
    link.symlink_to(version)
    link.replace(secret)


def accepts(member: Member, password: str) -> bool:
    with closing(SocketClient(member.resp_at)) as client:
        return bool(client.ask("AUTH", password) == b"OK")


def wait_for(cluster: ProcessCluster, **expected: bool) -> None:
    # Successive connections reach different workers.
    wait_until(lambda: all(accepts(each, name) == value for each in cluster.members * 4 for name, value in expected.items()))


def findings(member: Member) -> str:
    return CliRunner().invoke(doctor, ["--admin", f"127.0.0.1:{member.admin_at}"]).output


@pytest.fixture
def secret(tmp_path: Path) -> Path:
    publish(tmp_path / "secret", "old")
    return tmp_path / "secret"


@pytest.fixture
def cluster(tmp_path: Path, secret: Path) -> Iterator[ProcessCluster]:
    files = (f"resp.password_file={secret}/password", f"resp.second_password_file={secret}/second-password")
    with ProcessCluster(tmp_path, "node.name=m{number}", "node.zone={number}", *files) as cluster:
        cluster.form()
        cluster.add("proxy.workers=2", role="proxy")
        yield cluster


def test_no_login_fails_during_a_rotation_with_a_restart(cluster: ProcessCluster, secret: Path) -> None:
    password, results, done, turn = "old", [], threading.Event(), threading.Lock()

    def log_in() -> None:
        while not done.wait(0.02):
            with turn:
                results.extend(accepts(each, password) for each in cluster.members if each.number != 3)

    thread = threading.Thread(target=log_in)
    thread.start()
    try:
        publish(secret, "old", "new")
        wait_until(lambda: "all members accept a second password" in findings(cluster.node(1)))
        publish(secret, "new", "old")
        with turn:
            password = "new"
        cluster.stop(3)
        cluster.start(3)
        cluster.wait_ready(3)
        wait_for(cluster, old=True, new=True)
        publish(secret, "new")
        wait_for(cluster, old=False, new=True)
    finally:
        done.set()
        thread.join()
    assert set(results) == {True}
    wait_until(lambda: "password" not in findings(cluster.node(1)))


def test_a_replaced_password_ends_at_once(cluster: ProcessCluster, secret: Path) -> None:
    publish(secret, "new")
    wait_for(cluster, old=False, new=True)
    wait_until(lambda: "password" not in findings(cluster.node(1)))
    assert hashlib.sha256(b"new").hexdigest() not in json.dumps(cluster.node(1).page("/cluster"))


def test_config_set_covers_nodes_and_workers_until_the_file_changes(cluster: ProcessCluster, secret: Path) -> None:
    with closing(SocketClient(cluster.members[-1].resp_at)) as client:
        assert client.ask("AUTH", "old") == b"OK"
        assert client.ask("CONFIG", "SET", "requirepass", "interim", "timeout", "777") == b"OK"
    assert {(accepts(each, "old"), accepts(each, "interim")) for each in cluster.members * 4} == {(False, True)}
    publish(secret, "new")
    wait_for(cluster, old=False, interim=False, new=True)


def test_a_restore_brings_back_no_replaced_password(tmp_path: Path, secret: Path) -> None:
    users, backup = tmp_path / "users", str(tmp_path / "backup")
    users.write_text("user ann on >old")
    for settings in ([], [f"resp.users_file={users}"]):
        publish(secret, "old")
        with ProcessCluster(tmp_path / str(len(settings)), f"resp.password_file={secret}/password", *settings) as cluster:
            node = cluster.add()
            url = f"redis://:{{}}@127.0.0.1:{node.resp_at}"
            assert CliRunner().invoke(main, ["backup", "--url", url.format("old"), backup]).exit_code == 0
            users.write_text("user ann on >newer" if settings else "user ann on >old")
            publish(secret, "new")
            node.process.send_signal(signal.SIGHUP)
            wait_for(cluster, old=False, new=True)
            assert CliRunner().invoke(main, ["restore", "--url", url.format("new"), backup]).exit_code == 0
            assert (accepts(node, "old"), accepts(node, "new")) == (False, True)
            with closing(SocketClient(node.resp_at)) as client:
                assert client.ask("AUTH", "ann", "old") != b"OK"
