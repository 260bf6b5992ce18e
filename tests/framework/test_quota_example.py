"""examples/hypercache-quota on real processes, as docs/guide/messages.md uses it."""

import os
import re
import shutil
import subprocess
import sys

import pytest
import pytest_twisted
from twisted.internet.defer import ensureDeferred, gatherResults
from twisted.internet.threads import deferToThread

from hypercache import connect
from tests.conftest import PATIENCE_SECONDS
from tests.framework.custom_links import upgraded
from tests.frameworks.installed import PACKAGES, needs_node_js
from tests.harness.processes import ProcessCluster
from tests.net.sockets import until
from tests.plugins.conftest import ROOT

EXAMPLE = ROOT / "examples" / "hypercache-quota"
sys.path.append(str(EXAMPLE / "src"))

from hypercache_quota import ExhaustedError, Left, Peek, Take  # noqa: E402

pytestmark = pytest.mark.trial
pytest_plugins = ["pytester"]
ACCOUNTS = [f"account-{number}" for number in range(6)]


@pytest.mark.parametrize("sharded", [False, True], ids=["unsharded", "sharded"])
@pytest_twisted.ensureDeferred
async def test_exactly_the_quota_is_granted_through_kills_and_an_upgrade(tmp_path, monkeypatch, sharded):
    [diff] = re.findall(r"```diff\n(.*?)```", (ROOT / "docs" / "guide" / "messages.md").read_text(), re.DOTALL)
    paths, quota = os.environ.get("PYTHONPATH", ""), 1 << 40
    monkeypatch.setenv("PYTHONPATH", f"{EXAMPLE / 'src'}:{paths}")
    granted, is_ending = {account: [] for account in ACCOUNTS}, False

    async def take(link, account):
        while not is_ending:
            granted[account].append((await link.request(Take(account), timeout=60)).units)

    async def progress():
        counts = {account: len(each) for account, each in granted.items()}
        await until(lambda: all(len(granted[account]) > count + 20 for account, count in counts.items()))

    with ProcessCluster(tmp_path, f"plugins.quota.units={quota}", tls=True, sharded=sharded) as cluster:
        await deferToThread(cluster.form)
        await deferToThread(cluster.add, role="proxy")
        addresses = [f"127.0.0.1:{member.cluster_at}" for member in cluster.members]
        links = [await connect(addresses[i:] + addresses[:i], [Take, Peek], settings=cluster.program_settings()) for i in range(4)]
        loads = gatherResults([ensureDeferred(take(link, account)) for link in links for account in ACCOUNTS], consumeErrors=True)
        monkeypatch.setenv("PYTHONPATH", f"{upgraded(EXAMPLE, tmp_path / '1.1', diff)}:{paths}")
        for number in range(1, 5):
            await progress()
            await deferToThread(cluster.kill, number)
            await progress()
            await deferToThread(cluster.start, number)
            await deferToThread(cluster.wait, cluster.node(number).is_ready)
        is_ending = True
        await loads
        for account, left in granted.items():
            # No unit is granted twice, and none is taken without a grant.
            assert sorted(left) == list(range(quota - len(left), quota))
            assert await links[3].request(Peek(account)) == Left(min(left))
            with pytest.raises(ExhaustedError):
                await links[0].request(Take(account, min(left) + 1))
            assert await links[1].request(Take(account, min(left))) == Left(0)
        await gatherResults([link.close() for link in links])


def run_client(node, directory, *command):
    if not (directory / "cluster").exists():
        (directory / "cluster").symlink_to(node.ca.parents[1])
    environment = {**os.environ, "PYTHONPATH": f"{EXAMPLE / 'src'}:{os.environ.get('PYTHONPATH', '')}"}
    done = subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.splitlines()


@pytest.mark.hypercache_node(tls=True, plugins=EXAMPLE / "src")
def test_the_asyncio_client(hypercache_node, tmp_path):
    lines = run_client(hypercache_node, tmp_path, sys.executable, EXAMPLE / "take.py", hypercache_node.cluster_address)
    assert lines == ["Left(units=60)", "Left(units=20)", "ada has 20 units left"]


@needs_node_js
@pytest.mark.hypercache_node(tls=True, plugins=EXAMPLE / "src")
def test_the_client_in_node_js(hypercache_node, tmp_path):
    shutil.copy(EXAMPLE / "client.mjs", tmp_path)
    (tmp_path / "node_modules").symlink_to(PACKAGES)
    command = ["node", "client.mjs", hypercache_node.cluster_address, "cluster/certs", "ada"]
    assert [line for units in ("60", "60", "0") for line in run_client(hypercache_node, tmp_path, *command, units)] == [
        "{ units: 40 }",
        "refused with 266: ExhaustedError: ada has 40 units left",
        "refused with 256: Take is invalid: Expected `int` >= 1 - at `$.units`",
    ]


def test_the_test_of_the_example_passes(pytester, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(EXAMPLE / "src"), prepend=":")
    pytester.runpytest_subprocess("-p", "no:cacheprovider", EXAMPLE).assert_outcomes(passed=1)
