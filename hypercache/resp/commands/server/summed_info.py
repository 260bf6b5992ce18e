"""Adds up the INFO texts of a proxy's workers."""

import re
from typing import TYPE_CHECKING, Final

from hypercache.resp.commands.server.info import human

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

_SUMMED_SECTIONS: Final = frozenset(("Clients", "Stats", "CPU", "Commandstats", "Errorstats", "Proxy"))
_MEMORY: Final = "Memory"
_SUMMED_MEMORY: Final = frozenset(
    (
        *("used_memory_rss", "used_memory_startup", "memory_limit", "mem_clients_normal", "mem_fragmentation_bytes"),
        *("mem_replication", "mem_process", "mem_other"),
    )
)
_MAXIMA: Final = frozenset(
    (
        *("maxclients", "client_recent_max_input_buffer", "client_recent_max_output_buffer", "paused_timeout_milliseconds"),
        *("import_mode", "ring_version", "workers"),
    )
)
_OWN: Final = "worker"
_NUMBER: Final = re.compile(r"-?\d+(?:\.\d+)?")


def has_sums(text: str) -> bool:
    """Return whether an INFO text has a section that depends on the other workers."""
    return any(name in _SUMMED_SECTIONS or name == _MEMORY for name, _ in _sections(text))


def summed_info(own: str, others: Sequence[str]) -> str:
    """Return a worker's INFO text with the counters of the other workers added."""
    sections = dict(_sections(own))
    for name, fields in (section for text in others for section in _sections(text)):
        if name not in sections:
            continue
        for field, value in fields.items():
            if (name in _SUMMED_SECTIONS and field != _OWN) or (name == _MEMORY and field in _SUMMED_MEMORY):
                known = sections[name].get(field)
                sections[name][field] = value if known is None else _combined(field, known, value)
    memory = sections.get(_MEMORY, {})
    for field in memory.keys() & {"used_memory_rss", "memory_limit"}:
        memory[f"{field}_human"] = human(int(memory[field]))
    return "\r\n".join(
        f"# {name}\r\n" + "".join(f"{field}:{value}\r\n" for field, value in fields.items()) for name, fields in sections.items()
    )


def _sections(text: str) -> Iterator[tuple[str, dict[str, str]]]:
    for section in text.split("\r\n\r\n") if text else ():
        title, *lines = section.removesuffix("\r\n").split("\r\n")
        fields: dict[str, str] = {}
        for field, _, value in (line.partition(":") for line in lines):
            # The section Modules repeats its field.
            fields[field] = f"{fields[field]}\r\n{field}:{value}" if field in fields else value
        yield title.removeprefix("# "), fields


def _combined(field: str, one: str, other: str) -> str:
    if "=" in one:
        return _combined_list(field, one, other)
    if not (_NUMBER.fullmatch(one) and _NUMBER.fullmatch(other)):
        return one
    if field in _MAXIMA:
        return max(one, other, key=float)
    decimals = len(one.partition(".")[2])
    return f"{float(one) + float(other):.{decimals}f}" if "." in one + other else str(int(one) + int(other))


def _combined_list(field: str, one: str, other: str) -> str:
    """Add up two values such as ``calls=2,usec=7``."""
    ours, theirs = ({name: value for name, _, value in (each.partition("=") for each in text.split(","))} for text in (one, other))
    total = {name: _combined(field, value, theirs.get(name, "0")) for name, value in ours.items()}
    if "usec_per_call" in total:
        total["usec_per_call"] = f"{int(total['usec']) / max(1, int(total['calls'])):.2f}"
    return ",".join(f"{name}={value}" for name, value in total.items())
