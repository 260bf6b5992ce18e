"""Applications follow a planned promotion and the failback without a restart."""

from __future__ import annotations

import asyncio
import os
import subprocess
import time
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest
import redis

from tests.chaos.wires import NON_MEMBER
from tests.conftest import wait_until
from tests.frameworks.installed import HERE, PYTHON, needs_node_js, needs_python
from tests.frameworks.test_failover import CELERY_OPTIONS, Applications
from tests.harness.relays import Relays
from tests.standby.pair import started

pytestmark = [pytest.mark.ecosystem, needs_python]


@pytest.fixture(params=[1, 3], ids=["one node", "three nodes"], scope="module")
def pair(request, tmp_path_factory):
    with started(tmp_path_factory.mktemp("pair"), (request.param,) * 2) as pair:
        for region in (pair.source, pair.standby):
            region.settle()
        pair.source.run("HYPERCACHE.STORE", "SET", "default", "SHARDING", "off")
        pair.connect()
        yield pair


def addresses(*regions):
    return [("127.0.0.1", node.resp_at) for region in regions for node in region.nodes]


@pytest.mark.parametrize(("scheme", "options"), [("redis", ()), ("redis", CELERY_OPTIONS), ("sentinel", ())])
def test_celery_worker_continues_at_the_new_source(tmp_path, pair, scheme, options):
    """With ``redis://``, its address moves only after it has reconnected to the standby."""
    target, log = pair.source, tmp_path / "worker.log"
    with ExitStack() as stack:
        relays = stack.enter_context(Relays(lambda _: NON_MEMBER))
        servers = (
            addresses(pair.standby, pair.source) if scheme == "sentinel" else [("127.0.0.1", relays.add(0, lambda: target.port))]
        )
        url = ";".join(f"{scheme}://{host}:{port}" for host, port in servers)
        environment = {**os.environ, "BROKER": url, "BACKEND": url, "PYTHONPATH": str(HERE), "C_FORCE_ROOT": "1"}
        command = (PYTHON, "-m", "celery", "-A", "standby_app", "worker", "--pool=solo", *options)
        worker = subprocess.Popen(command, env=environment, stdout=stack.enter_context(log.open("w")), stderr=subprocess.STDOUT)
        stack.callback(worker.wait)
        stack.callback(worker.kill)

        def run_task():
            result = subprocess.run((PYTHON, HERE / "standby_app.py"), env=environment, capture_output=True, text=True, check=False)
            assert (result.stdout, worker.poll()) == ("42\n", None), result.stderr + log.read_text()

        def reconnects():
            assert worker.poll() is None, log.read_text()
            return log.read_text().count("Connection to broker lost")

        run_task()
        for _ in range(2):
            before = reconnects()
            pair.promote()
            if scheme == "redis":
                wait_until(lambda before=before: reconnects() > before + 1)
            target = pair.source
            pair.wait_streaming()
            run_task()


@needs_node_js
def test_sentinel_applications_that_list_both_clusters_continue_and_so_do_readers(tmp_path, pair):
    both = SimpleNamespace(nodes=[*pair.source.nodes, *pair.standby.nodes])
    sentinel, plain = redis.Sentinel(addresses(pair.standby)), redis.Redis(port=pair.standby.port)
    readers = [plain, sentinel.master_for("mymaster"), sentinel.slave_for("mymaster")]
    pair.source.run("SET", "key", "value")
    with closing(Applications(tmp_path, both)) as applications:
        for _ in range(2):
            asyncio.run(applications.resumed(time.time(), confirmed=False))
            assert [each.get("key") for each in readers] == [b"value"] * len(readers)
            pair.promote()
            pair.wait_streaming()
        asyncio.run(applications.resumed(time.time(), confirmed=False))
    with pytest.raises(redis.ReadOnlyError):
        plain.set("key", "other")
    for each in (*readers, *sentinel.sentinels):
        each.close()
