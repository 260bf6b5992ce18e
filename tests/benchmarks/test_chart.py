"""The README's chart shows the figures of the benchmarks' page."""

from xml.etree import ElementTree

import pytest

from benchmarks import chart

PAGE = chart.PAGE.read_text(encoding="utf-8")


def test_the_chart_has_the_figures_of_the_tables() -> None:
    drawn = ElementTree.parse(chart.IMAGE).findtext(".//{http://purl.org/dc/elements/1.1/}description")
    assert drawn == chart.description(chart.bands_of(PAGE)), "run make bench-chart"


def test_the_chart_compares_with_the_better_peer() -> None:
    page = PAGE.replace("| one node | SET |", "| one node | SET | 5 / 1,200 / 900 | 1 / 2 / 3 |\n| replaced | SET |", 1)
    figures = [list(rows["1 node, SET"].values()) for rows in chart.bands_of(page)[0].panels.values()]
    assert figures == [["5", "900"], ["1", "2"]]


@pytest.mark.parametrize("removed", ["## Failover", "| `raft` |", "| frozen node |"])
def test_a_missing_section_row_or_column_is_an_error(removed: str) -> None:
    with pytest.raises(LookupError, match="Failover"):
        chart.bands_of(PAGE.replace(removed, "| other |"))
