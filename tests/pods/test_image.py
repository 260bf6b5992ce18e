"""The image by itself."""

import os
import signal
import time
from contextlib import suppress
from pathlib import Path

import pytest

from tests.conftest import wait_until
from tests.pods.container import Definition, Mount

pytestmark = pytest.mark.pods

JOIN = "--join=127.0.0.1:1"


@pytest.fixture
def run(engine, network, tmp_path):
    """Return a function that starts the image with some arguments."""
    (tmp_path / "data").mkdir()
    os.chown(tmp_path / "data", 10001, 10001)
    mounts = [Mount(tmp_path / "data", "/data")]
    return lambda *arguments: engine.run(Definition("alone", arguments, mounts=mounts), network.sandbox())


def has_started_python(container):
    with suppress(OSError):
        return Path(f"/proc/{container.pid}/comm").read_text() == "twistd\n"
    return False


def test_without_arguments_it_runs_a_healthy_node_with_the_compiled_core_and_without_privileges(run, image):
    container = run()
    wait_until(lambda: " ready: " in container.log or container.status is not None)
    assert container.execute(*image.config["Healthcheck"]["Test"][1:]).returncode == 0, container.log
    assert "hypercache/core/_compiled" in Path(f"/proc/{container.pid}/maps").read_text()
    assert Path(f"/proc/{container.pid}").stat().st_uid == 10001
    assert container.stop(60) == 0


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=lambda each: each.name)
@pytest.mark.parametrize(
    "arguments", [["node"], ["node", JOIN], ["proxy", JOIN], ["proxy", JOIN, "--workers=2"], ["storage", JOIN]], ids=" ".join
)
def test_process_1_stops_at_a_signal_that_arrives_before_python_runs(run, arguments, number):
    container = run(*arguments)
    while container.status is None and not has_started_python(container):
        time.sleep(0.0005)
    container.signal(number)
    assert container.wait(60) == 0, container.log
    assert " stopped" in container.log
