"""etc/compose.yaml, with the secrets that its first lines create."""

import os
from contextlib import closing

import pytest

from tests.pods.compose import PROGRAM, Compose
from tests.pods.conftest import new_credentials
from tests.pods.image import DOCKERFILE, ROOT
from tests.pods.load import Ledger, Service

pytestmark = pytest.mark.pods


@pytest.fixture
def compose(engine, network, tmp_path):
    if not PROGRAM.exists():
        pytest.skip("docker-compose is not installed: make containers")
    (tmp_path / "secrets").mkdir()
    for name, content in new_credentials().items():
        file = tmp_path / "secrets" / name
        file.write_bytes(content)
        file.chmod(0o600)
        os.chown(file, 10001, -1)
    with closing(Compose(engine, network, ROOT / "etc" / "compose.yaml", tmp_path / "etc")) as compose:
        yield compose


def test_the_services_keep_their_keys_through_new_containers_lost_volumes_and_a_full_stop(compose, tmp_path):
    build = compose.services["node-1"]["build"]
    assert (build["context"], ROOT / build["dockerfile"]) == (str(tmp_path), DOCKERFILE)
    compose.up()
    in_use = list(compose.services)
    ledger = Ledger(Service("compose", lambda: [compose.published(name) for name in in_use]))
    for name, with_volumes in (("node-1", False), ("node-1", True), ("node-2", True), ("node-3", True)):
        in_use.remove(name)
        with ledger.during():
            compose.down(name, with_volumes=with_volumes)
            compose.up()
        in_use.append(name)
    for name in compose.services:
        compose.down(name)
    compose.up()
    ledger.check()
