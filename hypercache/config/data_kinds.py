"""The kinds of data that a Redis or Valkey server may be unable to take, by their names in settings and options.

A replica or an export gets such data, or is refused. It goes without only if the operator has excluded that kind.
"""

from types import MappingProxyType
from typing import Final

JSON: Final = "json"
FILTERS: Final = "filters"
INDEXES: Final = "indexes"
PLUGINS: Final = "plugins"
FIELD_TTLS: Final = "field-ttls"
TAGS: Final = "tags"
FUNCTIONS: Final = "functions"
STORES: Final = "stores"

DESCRIPTIONS: Final = MappingProxyType(
    {
        JSON: "JSON documents",
        FILTERS: "Bloom or cuckoo filters",
        INDEXES: "index definitions",
        PLUGINS: "data of plug-ins",
        FIELD_TTLS: "TTLs of hash fields",
        TAGS: "tags",
        FUNCTIONS: "function libraries that it may fail to load",
        STORES: "stores without a database number",
    }
)
KINDS: Final = tuple(DESCRIPTIONS)
PORTABLE_KINDS: Final = (JSON, FILTERS, INDEXES, PLUGINS, FIELD_TTLS)
"""Some servers take these."""

_KINDS_OF_TYPES: Final = MappingProxyType({"ReJSON-RL": JSON, "MBbloom--": FILTERS, "MBbloomCF": FILTERS})
_NAME_MAX_BYTES: Final = 32
"""Servers log only about 250 characters of a refusal."""


def kind_of_type(type_name: str) -> str:
    """Return the kind of the values of a plug-in's type."""
    return _KINDS_OF_TYPES.get(type_name, PLUGINS)


def kind_of_metadata(plugin: str) -> str:
    """Return the kind of a plug-in's metadata."""
    return INDEXES if plugin == "search" else PLUGINS


def shown(name: bytes) -> str:
    """Return the start of a name, quoted and in one line."""
    return repr(name[:_NAME_MAX_BYTES])[1:]


def described(kind: str, name: bytes, detail: str = "") -> str:
    """Describe a kind for a refusal, with a key or another name as the example."""
    return f"{DESCRIPTIONS[kind]}, such as {shown(name)}" + (f" ({detail})" if detail else "")
