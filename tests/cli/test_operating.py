"""``hypercache doctor``, ``hypercache node`` and the log settings, with real nodes."""

import json

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.cli.node import find_member
from hypercache.errors import ConfigurationError
from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until


def run(*arguments):
    return CliRunner().invoke(main, list(arguments), catch_exceptions=False)


def test_member_is_found_by_name_or_id_unless_that_is_ambiguous():
    members = [{"id": "1", "name": "a"}, {"id": "2", "name": "twin"}, {"id": "3", "name": "twin"}]
    assert [find_member(name, members)["id"] for name in ("a", "3")] == ["1", "3"]
    for name, error in (("twin", "one of the ids 2, 3"), ("b", "the members are a, twin, twin")):
        with pytest.raises(ConfigurationError, match=error):
            find_member(name, members)


@pytest.mark.medium
@pytest.mark.process
def test_json_log_has_one_object_per_line_at_or_above_its_level(tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "dump.rdb").touch()
    node = NodeProcess(tmp_path, "--resp=0", "--listen=0", "--admin=off", "--set=log.format=json", "--set=log.level=warning")
    try:
        wait_until(lambda: node.log.read_text().endswith("\n") and "dump.rdb" in node.log.read_text())
    finally:
        node.kill()
    lines = [json.loads(line) for line in node.log.read_text().splitlines()]
    assert {line["level"] for line in lines} == {"warning"}
    assert list(lines[0]) == ["time", "level", "logger", "message"]


@pytest.mark.trial
def test_doctor_drain_and_remove_on_three_nodes(start_node):
    first = start_node("--name=a", "--admin=0")
    second = start_node("--name=b", "--join", first.cluster, "--set=memory.maxmemory=1gb")
    third = start_node("--name=c", "--join", first.cluster)
    url = f"--url={second.resp}"

    result = run("doctor", "--admin", first.admin, "--json")
    texts = [each["text"] for each in json.loads(result.output)["findings"] if each["advice"]]
    assert result.exit_code == 4
    assert "the 3 copies of each key are in only 1 zone" in texts
    assert any(text.startswith("memory.maxmemory differs: ") for text in texts)

    refused = run("node", "drain", "c", url)
    assert (refused.exit_code, "falls from 3 to 2; add a node first, or pass --yes" in refused.output) == (1, True)
    assert run("node", "drain", "c", url, "--yes").output == "drained c\n"
    assert "the number of copies of each key falls to 2" in second.log.read_text()
    assert run("node", "remove", "c", url).output == "removed c\n"
    assert third.process.wait(PATIENCE_SECONDS) == 0
