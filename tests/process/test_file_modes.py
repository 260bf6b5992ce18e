"""What a process creates is private, whatever the umask."""

import os
import stat

import pytest
import pytest_twisted
from click.testing import CliRunner

from hypercache import Node, listen
from hypercache.cli import main
from hypercache.net.endpoints import with_private_mode
from tests.conftest import NodeProcess, wait_until
from tests.harness.processes import ProcessCluster


@pytest.fixture(autouse=True)
def no_umask():
    before = os.umask(0)
    yield
    os.umask(before)


def tree(*roots):
    return [each for root in roots for each in (root, *root.rglob("*")) if not each.is_symlink()]


def exposed(*roots):
    return {str(each): oct(each.stat().st_mode) for each in tree(*roots) if each.stat().st_mode & 0o077}


@pytest.mark.trial
@pytest.mark.parametrize("mode", ["log", "storage"])
def test_files_are_private_and_those_of_an_earlier_release_become_private(tmp_path, mode):
    out = tmp_path / "out"
    out.mkdir(0o700)
    with ProcessCluster(tmp_path, f"persistence.mode={mode}") as cluster:
        members = [cluster.add(f"audit.file={out / 'audit'}")]
        members.append(cluster.add(role="storage") if mode == "storage" else cluster.add("proxy.workers=1", role="proxy"))
        with members[0].client() as client:
            client.set("key", "value")
            client.config_set("maxmemory", "1gb")
        for command in ("backup", "export"):
            result = CliRunner().invoke(main, [command, str(out / command), f"--url=127.0.0.1:{members[0].resp_at}"])
            assert result.exit_code == 0, result.output
        for member in reversed(members):
            member.terminate()
        roots = [member.directory / "data" for member in members]
        assert len([each for each in tree(*roots) if each.name == "data.mdb"]) == (2 if mode == "storage" else 0)
        assert exposed(out, *roots) == {}

        (out / "audit.1").touch()
        for each in tree(*roots, out / "audit"):
            each.chmod(0o755 if each.is_dir() else 0o644)
        for member in members:
            member.start()
        wait_until(lambda: all(member.is_ready() for member in members))
        for member in reversed(members):
            member.terminate()
        assert exposed(out, *roots) == {}


@pytest.mark.process
def test_log_file_of_twistd_is_private(tmp_path):
    class Logging(NodeProcess):
        twistd = (*NodeProcess.twistd, f"--logfile={tmp_path / 'own.log'}")

    (log := tmp_path / "own.log").touch()
    node = Logging(tmp_path, "--resp=0", "--listen=0", "--admin=off")
    try:
        wait_until(lambda: "ready" in log.read_text())
    finally:
        node.kill()
    assert exposed(log) == {}


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_sockets_are_private_unless_opened_and_a_shared_directory_keeps_its_mode(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tmp_path.chmod(0o755)
    (tmp_path / "notes").touch(0o644)
    ports = {"resp.listen": "unix:resp", "resp_cluster.listen": "unix:group:mode=660", "admin.listen": "unix:address=admin"}
    node = Node({"node.data_dir": tmp_path, **ports})
    await node.start()
    program = await listen("unix:program")
    modes = {each.name: stat.S_IMODE(each.stat().st_mode) for each in tmp_path.iterdir() if each.is_socket()}
    await program.stop()
    await node.stop()
    assert modes == {"resp": 0o600, "admin": 0o600, "program": 0o600, "group": 0o660}
    assert set(exposed(tmp_path)) == {str(tmp_path), str(tmp_path / "notes")}


@pytest.mark.parametrize(
    ("endpoint", "is_changed"),
    [("unix:/a\\:b", True), ("unix:/a:backlog=5", True), ("haproxy:unix:/a", True), ("unix:/a:660", False), ("tcp:80", False)],
)
def test_mode_is_added_to_a_unix_endpoint_without_one(endpoint, is_changed):
    assert with_private_mode(endpoint) == endpoint + ":mode=600" * is_changed


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_saved_users_and_new_parent_directories_are_private(tmp_path):
    (users := tmp_path / "users").write_text("user default on nopass ~* &* +@all\nuser ada on >secret\n")
    node = Node({"node.data_dir": tmp_path / "a/b/data", "resp.users_file": users})
    await node.start()
    try:
        await node.execute("ACL", "SAVE")
    finally:
        await node.stop()
    assert exposed(users, tmp_path / "a") == {}
