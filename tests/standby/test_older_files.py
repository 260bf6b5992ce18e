"""A source that gets older files back does not erase its standby."""

import shutil

import pytest

from tests.standby.pair import started

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.mark.parametrize("mode", ["log", "snapshot"])
def test_source_that_gets_its_stores_back_from_a_backup_is_held(tmp_path, mode):
    with started(tmp_path, (1, 1), f"persistence.mode={mode}") as pair:
        source = pair.source
        pair.connect()
        source.run("SET", "first", 1)
        source.run("SAVE")
        data, backup = source.node(1).directory / "data", tmp_path / "backup"
        source.node(1).copy_data(backup)
        source.run("MSET", *(word for number in range(500) for word in (number, 1)))
        pair.assert_equal()
        source.stop(1)
        shutil.rmtree(data / "stores")
        shutil.copytree(backup / "stores", data / "stores")
        shutil.copy(backup / "stores.json", data)
        source.start(1)
        source.wait_ready(1)
        source.wait_for_status({"state": "held"})
        assert (source.run("DBSIZE"), pair.standby.run("DBSIZE")) == (1, 501)
