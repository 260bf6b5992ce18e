"""The cluster metadata of store plug-ins through real ports: proxies, the compiled event loop, backups and exports."""

import os
import textwrap
from contextlib import closing

import pytest

from tests.harness.processes import ProcessCluster
from tests.transfer.data import hypercache

pytestmark = pytest.mark.trial

PLUGIN = """
    from twisted.plugin import IPlugin
    from zope.interface import implementer
    from hypercache.interfaces import IStorePluginFactory

    @implementer(IPlugin, IStorePluginFactory)
    class Notes:
        name = "notes"

        def attach(self, store):
            return None

    notes = Notes()
"""
VALUE = b"two words\r\n\xff"
FLUSHES = [
    [("FLUSHDB",)],
    [("FLUSHALL",)],
    [("MULTI",), ("FLUSHDB",), ("EXEC",)],
    # The second call of a script runs in the compiled core.
    *[[("EVAL", "return redis.call('FLUSHDB')", 0)]] * 2,
    [("MULTI",), ("EVAL", "return redis.call('FLUSHDB')", 0), ("EXEC",)],
]


@pytest.fixture(autouse=True)
def installed(tmp_path, monkeypatch):
    directory = tmp_path / "site" / "hypercache" / "plugins"
    directory.mkdir(parents=True)
    (directory / "notes.py").write_text(textwrap.dedent(PLUGIN))
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site"), prepend=os.pathsep)


def listed(cluster, number=1):
    return {
        store.decode(): value
        for store, plugin, name, value in cluster.ask(number, "HYPERCACHE.METADATA", "LIST")
        if (plugin, name) == (b"notes", b"a name")
    }


def put(cluster, store, number=1):
    assert cluster.ask(number, "HYPERCACHE.METADATA", "SET", store, "notes", "a name", VALUE) == b"OK"


def test_flushes_through_nodes_and_a_proxy_delete_the_entries_before_their_reply(tmp_path):
    with ProcessCluster(tmp_path) as cluster:
        cluster.form()
        cluster.add(role="proxy")
        for mode, flushes in (("on", FLUSHES[:2]), ("off", FLUSHES)):
            assert cluster.ask(1, "HYPERCACHE.STORE", "SET", 0, "SHARDING", mode) == b"OK"
            for number, commands in ((number, each) for number in range(1, 5) for each in flushes):
                put(cluster, 0, number)
                assert listed(cluster, number) == {"default": VALUE}
                with closing(cluster.client(number)) as client:
                    assert [client.ask(*each) for each in commands][-1] in (b"OK", [b"OK"])
                    assert client.ask("HYPERCACHE.METADATA", "LIST") == [], (mode, number, commands)
                assert [listed(cluster, each) for each in range(1, 5)] == [{}] * 4


@pytest.mark.parametrize("settings", [(), ("persistence.mode=log", "persistence.fsync=always")])
def test_commands_that_are_pipelined_after_a_flush_wait_for_it(tmp_path, settings):
    with ProcessCluster(tmp_path, *settings) as cluster, cluster.add().client() as client:
        for commands in FLUSHES:
            put(cluster, 0)
            pipeline = client.pipeline(transaction=False)
            for each in (("SET", "key", 1), *commands, ("GET", "key"), ("HYPERCACHE.METADATA", "LIST")):
                pipeline.execute_command(*each)
            assert pipeline.execute()[-2:] == [None, []], commands


def test_backups_have_the_entries_and_exports_fail_for_them(tmp_path):
    file = tmp_path / "backup"
    with ProcessCluster(tmp_path / "source") as source:
        port = source.add().resp_at
        assert source.ask(1, "HYPERCACHE.STORE", "CREATE", "bank", "LEVEL", "raft") == b"OK"
        for store in (0, 3, "bank"):
            put(source, store)
        assert hypercache(port, "backup", file)["metadata_entries"] == 3
        assert "metadata of notes" in hypercache(port, "export", tmp_path / "rdb", status=1)
    with ProcessCluster(tmp_path / "target") as target:
        port = target.add().resp_at
        hypercache(port, "restore", file, "--store", 3)
        assert listed(target) == {"db3": VALUE}
        # The entries go where the keys of their database number go.
        assert target.ask(1, "HYPERCACHE.STORE", "CREATE", "other") == target.ask(1, "HYPERCACHE.STORE", "MAP", 0, "other") == b"OK"
        hypercache(port, "restore", file)
        assert listed(target) == dict.fromkeys(("bank", "db3", "other"), VALUE)


def test_a_backup_fails_if_its_user_may_not_list_the_entries(tmp_path):
    with ProcessCluster(tmp_path / "source") as source:
        port = source.add().resp_at
        source.ask(1, "SET", "key", "kept")
        assert source.ask(1, "ACL", "SETUSER", "default", "-hypercache.metadata") == b"OK"
        assert "refused HYPERCACHE.METADATA: NOPERM" in hypercache(port, "backup", tmp_path / "backup", status=1)
        assert not (tmp_path / "backup").exists()


def test_a_restore_lists_the_entries_of_a_plugin_that_the_cluster_lacks(tmp_path):
    file = tmp_path / "backup"
    with ProcessCluster(tmp_path / "source") as source:
        port = source.add().resp_at
        put(source, 0)
        source.ask(1, "SET", "key", "kept")
        hypercache(port, "backup", file)
    with ProcessCluster(tmp_path / "target", "plugins.disabled=notes") as target:
        result = hypercache(target.add().resp_at, "restore", file, status=3)
        assert "plug-in 'notes' is missing on cluster member" in str(result)
        assert target.ask(1, "GET", "key") == b"kept"
