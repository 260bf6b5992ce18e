"""Real processes follow the limits of their cgroup and their machine. The figures are the test's own, and nothing enforces them."""

import sys
from typing import TYPE_CHECKING

import pytest
from redis.exceptions import OutOfMemoryError

from hypercache.limits import MIB
from tests.conftest import wait_until
from tests.harness.processes import Member, ProcessCluster
from tests.process.memory_load import peak_mib, reset_peak, write

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]
TWISTD = """
import pathlib
from hypercache.roles.process import resources
resources.cgroup_memory_limit.__defaults__ = (pathlib.Path({root!r}),)
resources.system_memory = lambda: int(pathlib.Path({root!r}, "ram").read_text())
from twisted.scripts.twistd import run
run()
"""


@pytest.fixture
def cgroup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the folder that new members take for their cgroup. Its limit is 1 GiB, and the machine has 10 GiB."""
    folder = tmp_path / "sys/fs/cgroup/pod"
    folder.mkdir(parents=True)
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/cgroup").write_text("0::/pod\n")
    set_limit(folder / "memory.max", 1024)
    set_limit(tmp_path / "ram", 10_240)
    monkeypatch.setattr(Member, "twistd", (sys.executable, "-c", TWISTD.format(root=str(tmp_path))))
    return folder


def set_limit(file: Path, mib: int | None) -> None:
    new = file.with_name("new")
    new.write_text(f"{mib * MIB if mib else 'max'}\n")
    new.replace(file)


def info_mib(member: Member, field: str) -> int:
    with member.client() as client:
        return client.info("memory")[field] // MIB


@pytest.mark.parametrize("name", ["memory.max", "memory.high"])
def test_a_cache_shrinks_and_grows_with_its_limit(tmp_path: Path, cgroup: Path, name: str) -> None:
    with ProcessCluster(tmp_path, "memory.policy=lru", "persistence.mode=none") as cluster:
        node = cluster.add()
        write(node, "old:", 200, 10_000)
        set_limit(cgroup / name, 256)
        wait_until(lambda: info_mib(node, "used_memory_rss") < 230, what="the evictions")
        assert info_mib(node, "used_memory") > 40
        reset_peak(node)
        write(node, "new:", 200, 10_000)
        assert peak_mib(node) < 256
        set_limit(cgroup / name, 512)
        wait_until(lambda: info_mib(node, "memory_limit") == 512)
        write(node, "newer:", 200, 10_000)
        assert info_mib(node, "used_memory") > 230
        assert peak_mib(node) < 512


def test_the_workers_of_a_proxy_divide_its_current_limit(tmp_path: Path, cgroup: Path) -> None:
    with ProcessCluster(tmp_path) as cluster:
        node, proxy = cluster.add("memory.limit=800mb"), cluster.add("proxy.workers=2", role="proxy")
        assert info_mib(node, "memory_limit") == 800
        assert info_mib(proxy, "memory_limit") > 900
        set_limit(cgroup / "memory.max", 600)
        wait_until(lambda: info_mib(proxy, "memory_limit") < 600 and info_mib(node, "memory_limit") == 600)
        set_limit(cgroup / "memory.max", None)
        wait_until(lambda: info_mib(proxy, "memory_limit") > 9000 and info_mib(node, "memory_limit") == 800)


def test_a_node_without_a_cgroup_limit_stays_within_its_machine(tmp_path: Path, cgroup: Path) -> None:
    set_limit(cgroup / "memory.max", None)
    set_limit(tmp_path / "ram", 512)
    with ProcessCluster(tmp_path) as cluster:
        node = cluster.add()
        with node.client() as client:
            with pytest.raises(OutOfMemoryError):
                for number in range(4000):
                    client.set(f"key:{number}", bytes(100_000))
            assert peak_mib(node) < 256
            assert client.dbsize() == number > 500


def test_the_limit_of_the_machine_is_not_a_maxmemory(tmp_path: Path, cgroup: Path) -> None:
    set_limit(cgroup / "memory.max", 10_000)
    with ProcessCluster(tmp_path) as cluster, cluster.add().client() as client:
        info = client.info("memory")
        assert (info["memory_limit"], info["maxmemory"], info["maxmemory_policy"]) == (9216 * MIB, 0, "noeviction")
        assert client.config_get("maxmemory") == {"maxmemory": "0"}
