"""The replication between this cluster and others, in a node's statistics and in the report of `/cluster`."""

import re
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.resp.remotes import FULL, HELD, IN_SYNC, NOT_COPIED, OFFLINE, SYNCING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.resp.remotes import RemoteReport

Row = dict[str, Any]
"""The fields of a `RemoteReport`: one store of one remote."""

_STATES: Final = (SYNCING, IN_SYNC, OFFLINE, FULL, HELD)
_UNITS: Final = (("d", 86_400), ("h", 3600), ("min", 60), ("s", 1))
_SHELL_COMMANDS: Final = {
    "HYPERCACHE.REMOTE STATUS": "hypercache remote status",
    "HYPERCACHE.NODE REMOVE": "hypercache node remove",
    "PROMOTE with FORCE": "hypercache remote promote {} --force",
    "PROMOTE": "hypercache remote promote {}",
    "RESUME with FORCE": "hypercache remote resume {} --force",
    "FORCE": "--force",
    "RESUME": "hypercache remote resume {}",
    "REMOVE it": "run hypercache remote remove {}",
    "REMOVE that": "run hypercache remote remove {}",
}
_COMMAND: Final = re.compile(rf"(?<= )({'|'.join(map(re.escape, _SHELL_COMMANDS))})\b")


def remote_stats(reports: Iterable[RemoteReport]) -> dict[str, Row]:
    """Return a section of `/stats`: the fields of each report and their numeric forms, by ``remote/store``."""
    return {
        f"{row['name']}/{row['store']}": {
            **row,
            **{state.replace("-", "_"): int(row["state"] == state) for state in _STATES},
            "copied": int(is_copied(row)),
            "is_source": int(row["role"] == "source"),
            "lag_seconds": row["lag_ms"] / 1000,
            "complete_at": row["complete_ms"] / 1000,
        }
        for row in map(msgspec.structs.asdict, reports)
    }


def remotes_of(cluster: dict[str, Any]) -> list[Row]:
    """Return the rows in a report of `/cluster`. Each cache node has them all, and the leader's are the most recent."""
    members = sorted(cluster["members"], key=lambda member: member["id"] != cluster.get("leader"))
    sections = ((member["report"] or {}).get("remotes") for member in members)
    return list(next(filter(None, sections), {}).values())


def is_copied(row: Row) -> bool:
    """Return whether the standby gets the store of a row."""
    return bool(row["state"] != NOT_COPIED)


def grouped(rows: Iterable[Row], *fields: str) -> list[list[Row]]:
    """Return the lists of rows that are equal in these fields."""
    groups: dict[tuple[Any, ...], list[Row]] = {}
    for row in rows:
        groups.setdefault(tuple(row[field] for field in fields), []).append(row)
    return list(groups.values())


def store_names(rows: list[Row]) -> str:
    """Return ``store a`` or ``stores a, b``."""
    return f"store{'s' * (len(rows) > 1)} {', '.join(row['store'] for row in rows)}"


def with_shell_commands(text: str, name: str) -> str:
    """Replace the RESP commands in a reason or an error by those of ``hypercache remote`` for the remote ``name``."""
    return _COMMAND.sub(lambda found: _SHELL_COMMANDS[found[0]].format(name), text)


def cause_and_remedy(row: Row) -> tuple[str, str]:
    """Return the two parts of a row's reason. Only that of a `held` or `full` remote can have a remedy."""
    cause, _, remedy = row["reason"].partition("; ") if row["state"] in (FULL, HELD) else (row["reason"], "", "")
    return cause, with_shell_commands(f" {remedy}", row["name"]).strip()


def format_duration(ms: int) -> str:
    """Return a duration as ``120 ms``, ``7.5 s`` or ``3 h 20 min``."""
    if ms < 60_000:
        return f"{ms} ms" if ms < 1000 else f"{ms // 100 / 10} s"
    seconds = ms // 1000
    (unit, size), (next_unit, next_size) = [each for each in _UNITS if each[1] <= seconds][:2]
    return f"{seconds // size} {unit} {seconds % size // next_size} {next_unit}"
