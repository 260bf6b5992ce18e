"""docs/reference/commands.md lists every Redis command and whether it is supported."""

import importlib.util
import re
from pathlib import Path

from tests.resp.exchange import SocketClient

TOOL = Path(__file__).parents[2] / "tools" / "commands_page.py"


def tool():
    spec = importlib.util.spec_from_file_location("commands_page", TOOL)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_page_matches_the_command_table():
    assert tool().PAGE.read_text() == tool().page(), f"run {TOOL}"


def test_the_page_has_every_command_of_redis(redis_port):
    client = SocketClient(redis_port)
    names = client.run("command", "list").decode().split("\r\n")[2::2]
    client.close()
    told = set(re.findall(r"[A-Z][A-Z_-]+", tool().page()))
    assert len(names) > 200
    assert [name for name in names if name and name.partition("|")[0].upper() not in told] == []
