import pytest

from tests.conftest import NodeProcess


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    process = NodeProcess(tmp_path_factory.mktemp("node"), "--resp", "0", "--listen", "0", "--admin", "off")
    try:
        yield process.wait_ready()
    finally:
        process.kill()
