"""A destination of the log that stalls does not block the process."""

import os
import re
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
import redis

from hypercache.roles.process._limits import LOG_QUEUE_MAX_BYTES
from tests.conftest import PATIENCE_SECONDS, free_port, wait_until

pytestmark = pytest.mark.process

LINE_BYTES = 10_000
FLOOD_COUNT = 2 * LOG_QUEUE_MAX_BYTES // LINE_BYTES
FLOOD = f"for _ = 1, {FLOOD_COUNT} do redis.log(redis.LOG_WARNING, string.rep('x', {LINE_BYTES})) end"
RUNNERS = {
    "twistd": ["twistd", "-n", "--pidfile="],
    "twist": ["twist", "--log-format=text"],
}


def is_listening(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


@pytest.mark.parametrize(("runner", "resumes"), [("twistd", True), ("twistd", False), ("twist", True)])
def test_node_serves_and_stops_while_nobody_reads_its_output(tmp_path: Path, runner: str, resumes: bool) -> None:
    program, *options = RUNNERS[runner]
    port = free_port()
    command = [Path(sys.executable).with_name(program), *options, "hypercache", "node", "--data-dir", "data", "--resp", str(port)]
    command += ["--listen", "0", "--admin", "off", "--set", "audit.file=stdout"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        try:
            wait_until(lambda: is_listening(port))
            with redis.Redis(port=port, socket_timeout=PATIENCE_SECONDS, retry=None) as client:
                client.eval(FLOOD, 0)
                client.config_set("maxmemory-samples", 7)
                assert client.ping()
            if resumes:
                output = b""
                while not (dropped := re.search(rb"(\d+) log lines were dropped", output[-200_000:])):
                    output += os.read(process.stdout.fileno(), 1 << 16)
                assert 0 < int(dropped[1]) < FLOOD_COUNT
            process.terminate()
            if resumes:
                assert b"stopped" in process.communicate(timeout=PATIENCE_SECONDS)[0]
            process.wait(PATIENCE_SECONDS)
        finally:
            process.kill()
