"""The upgrade steps name the changes that give an unchanged client other results."""

from pathlib import Path

CHANGELOG = (Path(__file__).parents[2] / "CHANGELOG.md").read_text()


def test_upgrade_steps_warn_of_stale_reads_from_the_replicas_of_unsharded_stores() -> None:
    steps = CHANGELOG.partition("\n## 0.6.0")[2].partition("### Upgrade steps")[2].partition("\n### ")[0]
    assert any("`read_from_replicas`" in step and "stale" in step for step in steps.split("\n- "))
