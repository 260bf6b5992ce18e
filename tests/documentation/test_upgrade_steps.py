"""The upgrade steps name the changes that give an unchanged client other results, and the guide leads to them."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
CHANGELOG = (ROOT / "CHANGELOG.md").read_text()


def test_upgrade_steps_warn_of_stale_reads_from_the_replicas_of_unsharded_stores() -> None:
    steps = CHANGELOG.partition("\n## 0.6.0")[2].partition("### Upgrade steps")[2].partition("\n### ")[0]
    assert any("`read_from_replicas`" in step and "stale" in step for step in steps.split("\n- "))


def test_the_guide_links_to_the_upgrade_steps_of_every_release() -> None:
    releases = re.findall(r"^## (\S+).*\n\n### Upgrade steps", CHANGELOG, re.MULTILINE)
    guide = (ROOT / "docs" / "guide" / "upgrading.md").read_text()
    assert releases
    assert re.findall(r"\[(\S+)\]\(\.\./\.\./CHANGELOG\.md#", guide) == releases
