"""Command test tables, one per data type."""

from typing import Final

from tests.resp.families.fields import FIELDS
from tests.resp.families.geo import GEO
from tests.resp.families.hashes import HASHES
from tests.resp.families.hyperloglogs import HYPERLOGLOGS
from tests.resp.families.lists import LISTS
from tests.resp.families.newer import NEWER_STREAMS, NEWER_STRINGS
from tests.resp.families.sets import SETS
from tests.resp.families.sorted_sets import SORTED_SETS, TEXT_RANGES
from tests.resp.families.sorting import SORTING
from tests.resp.families.streams import STREAMS

FAMILIES: Final = {
    "hashes": HASHES,
    "lists": LISTS,
    "sets": SETS,
    "sorted sets": SORTED_SETS,
    "ranges of texts": TEXT_RANGES,
    "sorting": SORTING,
    "streams": STREAMS,
    "places": GEO,
    "hyperloglogs": HYPERLOGLOGS,
}

LATER: Final = {"fields": FIELDS, "newer strings": NEWER_STRINGS, "newer streams": NEWER_STREAMS}
"""Families that the redis-server used by the tests does not support."""
