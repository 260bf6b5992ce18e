"""The pages and tables that `make pages` generates are up to date."""

import importlib.util

import pytest

from tests.plugins.conftest import ROOT


def tool(name):
    spec = importlib.util.spec_from_file_location(name, ROOT / "tools" / f"{name}.py")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_the_page_of_settings_is_current():
    settings = tool("settings_page")
    assert settings.PAGE.read_text() == settings.page(), "run make pages"


def test_every_setting_is_explained():
    rows = [line for line in tool("settings_page").page().splitlines() if line.startswith("| `")]
    assert len(rows) > 130
    assert [row for row in rows if row.endswith("|  |")] == []


@pytest.mark.parametrize("name", ["reference/metrics.md", "reference/wire-protocol.md"])
def test_marked_tables_are_current(name):
    tables = tool("marked_tables")
    assert (tables.DOCS / name).read_text() == tables.page(name), "run make pages"
