"""examples/hypercache-presence on real processes, as docs/guide/streams.md uses it."""

import os
import re
import subprocess
import sys
from itertools import count
from pathlib import Path
from urllib.request import urlopen

import msgspec
import pytest
import pytest_twisted
import redis
from twisted.internet.defer import ensureDeferred, gatherResults
from twisted.internet.threads import deferToThread

from hypercache import StreamRequest, connect
from hypercache.errors import HyperCacheError, LinkLostError, RefusedError
from hypercache.wire.messages import ReplicateData
from tests.conftest import wait_until
from tests.framework.custom_links import declared, upgraded
from tests.harness.processes import ProcessCluster
from tests.net.sockets import turns, until
from tests.plugins.conftest import ROOT

EXAMPLE = ROOT / "examples" / "hypercache-presence"
sys.path.append(str(EXAMPLE / "src"))

from hypercache_presence import MESSAGES, Change, Join, Joined, Watch  # noqa: E402
from hypercache_presence.auth import Unrevoked  # noqa: E402

pytestmark = pytest.mark.trial
pytest_plugins = ["pytester"]

NewJoin = declared("Join", Join.TYPE, answer=Joined.TYPE, namespace="hypercache_presence", user=str, status=str)
NewChange = declared("Change", Change.TYPE, namespace="hypercache_presence", user=str, is_online=bool, status=(str, "missing"))
NewWatch = msgspec.defstruct("Watch", (), bases=(StreamRequest,), module="hypercache_presence")
UPGRADE = '''\
+++ b/src/hypercache_presence/__init__.py
     """Puts a user online for as long as this link lasts."""
 
     user: str
+    status: str = ""
@@
     is_online: bool
+    status: str = ""
--- a/src/hypercache_presence/service.py
+++ b/src/hypercache_presence/service.py
-        self.update(context.link, Change(message.user, is_online=True))
+        self.update(context.link, Change(message.user, is_online=True, status=message.status))
'''  # noqa: W293
SECURED = {"security.auth": "unrevoked", "plugins.presence.revoked": [7], "plugins.strict": True}


def metrics_of(url):
    with urlopen(f"{url}/metrics") as page:
        return {name: float(value) for name, value in re.findall(r"^(presence_\w+) (\S+)$", page.read().decode(), re.MULTILINE)}


@pytest.mark.hypercache_node(nodes=3, tls=True, settings=SECURED, plugins=EXAMPLE / "src")
@pytest_twisted.ensureDeferred
async def test_three_tls_nodes_are_upgraded_under_load_without_a_failed_request(hypercache_node, tmp_path):
    new_source, nodes, done, reopened = upgraded(EXAMPLE, tmp_path / "1.1", UPGRADE), hypercache_node.nodes, [], []
    old_links = [await node.connect(MESSAGES, plugins=[Unrevoked()]) for node in nodes]
    new_links = [await node.connect([NewJoin, Joined, NewWatch, NewChange], plugins=[Unrevoked()]) for node in nodes]

    async def load(link, message_for):
        for number in count():
            if done:
                return number
            assert (await link.request(message_for(f"user-{number % 500}"), timeout=60)).online
            await turns(1)
        raise AssertionError

    async def watch(link):
        while not done:
            await link.when_connected()
            reopened.append(link)
            try:
                async with link.stream(Watch()) as changes:
                    async for _ in changes:
                        if done:
                            return
            except LinkLostError:
                continue

    async def status_seen_at(node_index, user):
        await new_links[0].request(NewJoin(user, "busy"), timeout=60)
        async with new_links[node_index].stream(NewWatch()) as changes:
            return await anext(change.status async for change in changes if change.user == user)

    loads = [load(link, Join) for link in old_links * 4] + [
        load(link, lambda user: NewJoin(user, "away")) for link in new_links * 4
    ]
    loading = gatherResults(list(map(ensureDeferred, loads)), consumeErrors=True)
    watching = ensureDeferred(watch(old_links[1]))
    assert await status_seen_at(1, "before") == "missing"
    await deferToThread(nodes[0].restart, plugins=new_source)
    assert await status_seen_at(1, "meanwhile") == "missing"
    for node in nodes[1:]:
        await deferToThread(node.restart, plugins=new_source)
    await new_links[2].when_connected()
    assert await status_seen_at(2, "after") == "busy"
    done.append(True)
    assert min(await loading) > 100
    await old_links[1].request(Join("last"), timeout=60)
    await watching
    assert len(reopened) == 2
    with redis.Redis.from_url(nodes[1].url) as client:
        assert [client.execute_command("PRESENCE.ISONLINE", user) for user in ("after", "before")] == [1, 0]
    assert metrics_of(nodes[0].admin_url)["presence_joins_total"] > 100
    assert not [line for node in nodes for line in node.log().splitlines() if "Traceback" in line or "is refused" in line]


@pytest.mark.hypercache_node(tls=True, settings={**SECURED, "plugins.presence.revoked": [400]}, plugins=EXAMPLE / "src")
@pytest_twisted.ensureDeferred
async def test_a_revoked_certificate_is_refused(hypercache_node):
    link = await hypercache_node.connect(MESSAGES, plugins=[Unrevoked()])
    with pytest.raises(HyperCacheError):
        await link.request(Join("ada"))
    await until(lambda: "its certificate is revoked" in hypercache_node.log())


@pytest.mark.hypercache_node(nodes=2, plugins=[EXAMPLE / "src", None])
@pytest_twisted.ensureDeferred
async def test_a_member_without_the_plugin_gets_no_broadcast(hypercache_node):
    link = await hypercache_node.connect(MESSAGES)
    assert await link.request(Join("ada")) == Joined(1)
    with urlopen(f"{hypercache_node.admin_url}/stats") as page:
        assert b"Change_sent" not in page.read()


@pytest_twisted.ensureDeferred
async def test_proxies_their_workers_and_storage_nodes_run_it_with_settings_and_metrics(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(EXAMPLE / "src"), prepend=":")
    monkeypatch.setenv("HYPERCACHE_PLUGINS_PRESENCE_MAX_USERS", "1")
    with ProcessCluster(tmp_path, "plugins.strict=true") as cluster:
        node = cluster.add()
        cluster.wait_ready(1)
        storage, proxy = cluster.add(role="storage"), cluster.add("proxy.workers=2", role="proxy")
        cluster.wait_ready(2, 3)
        links = [await connect(each.cluster, MESSAGES, reconnect=False) for each in (node, storage)]
        await links[0].request(Join("ada"))
        await until(lambda: metrics_of(f"http://127.0.0.1:{storage.admin_at}")["presence_online"] == 1)
        with pytest.raises(HyperCacheError, match="at most 1 users"):
            await links[1].request(Join("bob"))
        # The supervisor and each worker have the user.
        await until(lambda: metrics_of(f"http://127.0.0.1:{proxy.admin_at}")["presence_online"] == 3)
        assert cluster.ask(3, "PRESENCE.ISONLINE", "ada") == 1
        for link in links:
            link.cut("done")
            await link.when_lost()


@pytest_twisted.ensureDeferred
async def test_the_tac_file_serves_and_stops(tmp_path):
    command = [Path(sys.executable).with_name("twistd"), "--pidfile=", "-ny", EXAMPLE / "presence.tac"]
    with subprocess.Popen(
        command, cwd=tmp_path, env={**os.environ, "PYTHONPATH": str(EXAMPLE / "src")}, stdout=subprocess.DEVNULL
    ) as process:
        try:
            wait_until((tmp_path / "presence.sock").exists)
            link = await connect(f"unix:{tmp_path}/presence.sock", MESSAGES, reconnect=False)
            assert await link.request(Join("ada")) == Joined(1)
        finally:
            process.terminate()
        await link.when_lost()
        assert "the service stops" in link.ending
    assert process.returncode in (0, -15)


@pytest.mark.hypercache_node(tls=True, settings=SECURED, plugins=EXAMPLE / "src")
def test_the_client_goes_on_after_a_restart(hypercache_node, tmp_path):
    (tmp_path / "cluster").symlink_to(hypercache_node.ca.parents[1])
    command = [sys.executable, "-u", EXAMPLE / "client.py", hypercache_node.cluster_address]
    environment = {**os.environ, "PYTHONPATH": str(EXAMPLE / "src")}
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, text=True) as client:
        try:
            assert client.stdout.readline() == "Change(user='ada', is_online=True)\n"
            hypercache_node.restart()
            assert client.stdout.readline() == "Change(user='ada', is_online=True)\n"
        finally:
            client.kill()


def test_the_test_of_the_example_passes(pytester, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(EXAMPLE / "src"), prepend=":")
    pytester.runpytest_subprocess("-p", "no:cacheprovider", EXAMPLE).assert_outcomes(passed=1)


@pytest.mark.parametrize("tls", [pytest.param(each, marks=pytest.mark.hypercache_node(tls=each)) for each in (False, True)])
@pytest.mark.hypercache_node(settings={"resp.password": "secret"}, plugins=EXAMPLE / "src")
@pytest_twisted.ensureDeferred
async def test_the_fixture_connects_as_a_program_despite_a_password(hypercache_node, tls):
    link = await hypercache_node.connect(MESSAGES)
    assert await link.request(Join("ada")) == Joined(1)
    with pytest.raises(RefusedError, match="requires a member's"):
        await link.request(ReplicateData(1, 0, "", b"k", b"v"))
