"""Everything that reports or repeats the version agrees with hypercache/version.py."""

import re
import tomllib

import pytest
import redis
from click.testing import CliRunner
from hatchling.metadata.core import ProjectMetadata
from hatchling.plugin.manager import PluginManager
from packaging.requirements import Requirement
from packaging.version import Version

from hypercache import __version__
from hypercache.cli import main
from tests.documentation.pages import pages
from tests.plugins.conftest import EXAMPLE, ROOT
from tools.copy_version import FILES, MENTION, updated


def test_the_package_metadata_has_the_version() -> None:
    assert ProjectMetadata(str(ROOT), PluginManager()).version == __version__


def test_the_command_line_reports_the_version() -> None:
    assert CliRunner().invoke(main, ["--version"]).output == f"hypercache, version {__version__}\n"


@pytest.mark.process
def test_info_reports_the_version(hypercache_node) -> None:
    with redis.Redis(port=hypercache_node.port) as client:
        assert client.info("server")["hypercache_version"] == __version__


@pytest.mark.parametrize("name", FILES)
def test_copies_of_the_version_are_current(name: str) -> None:
    assert {version for _, version in MENTION.findall((ROOT / name).read_text())} == {__version__}, "run make pages"


def test_no_other_page_or_deployment_file_repeats_the_version() -> None:
    others = {*pages(), *(path for path in (ROOT / "etc").rglob("*") if path.is_file())} - {ROOT / name for name in FILES}
    assert [file for file in others if MENTION.search(file.read_text())] == [], "add them to tools/copy_version.py"


def test_copying_changes_versions_but_not_addresses() -> None:
    text = "image: hypercache:{0}\nhypercache, version {0}.\nimage.version={0}\nhypercache:6379.\nhypercache-echo 0.1.0"
    assert updated(text.format("0.9.0rc1"), "0.10.0") == text.format("0.10.0")


def test_the_changelog_starts_with_the_version() -> None:
    assert re.findall(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[0] == __version__


def test_the_example_plugin_accepts_the_version() -> None:
    (requirement,) = tomllib.loads((EXAMPLE / "pyproject.toml").read_text())["project"]["dependencies"]
    assert Requirement(requirement).specifier.contains(Version(__version__), prereleases=True)
