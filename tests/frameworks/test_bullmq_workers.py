"""BullMQ finds its workers with CLIENT LIST, also if a load balancer has spread them over the members."""

from __future__ import annotations

import os
import subprocess

import pytest

from tests.conftest import PATIENCE_SECONDS
from tests.frameworks.installed import HERE, PACKAGES, needs_node_js
from tests.harness.processes import ProcessCluster

pytestmark = [pytest.mark.ecosystem, needs_node_js]


def test_get_workers_covers_all_members_with_the_cluster_scope(tmp_path):
    with ProcessCluster(tmp_path, sharded=False) as cluster:
        cluster.form()
        cluster.add(role="proxy")
        ports = [str(each.resp_at) for each in cluster.members]
        command, environment = ["node", HERE / "bullmq_workers.js", *ports], {**os.environ, "NODE_PATH": str(PACKAGES)}
        found = subprocess.check_output(command, env=environment, timeout=PATIENCE_SECONDS, text=True)
        assert sorted(found.split()) == sorted(ports)
