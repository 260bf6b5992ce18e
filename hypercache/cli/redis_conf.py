"""Converts a ``redis.conf`` or ``valkey.conf`` to HyperCache settings."""

import glob
import os
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from hypercache.cli.redis_access import ACCESS_DIRECTIVES, Access, Directive
from hypercache.config import given_settings
from hypercache.config.saved_text import decoded
from hypercache.config.toml import sections_as_toml
from hypercache.errors import ConfigurationError
from hypercache.limits import MIB
from hypercache.resp.parser import split_quoted
from hypercache.roles.settings.reload import PARAMETERS

if TYPE_CHECKING:
    from collections.abc import Iterator

_FILE_MAX_BYTES: Final = 4 * MIB
_INCLUDES_MAX_DEPTH: Final = 8
_DEFAULT_SAVE: Final = "3600 1 300 100 60 10000"

_SETTINGS: Final = {
    **{directive: setting for setting, directive in PARAMETERS.items() if setting != "resp.output_max"},
    "appendfsync": "persistence.fsync",
    "auto-aof-rewrite-min-size": "persistence.rewrite_after",
    "auto-aof-rewrite-percentage": "persistence.rewrite_growth",
    "databases": "resp.databases",
    "enable-debug-command": "resp.debug_command",
    "loglevel": "log.level",
}
"""Directives whose value carries over."""

_COMBINED: Final = frozenset(("dir", "save", "appendonly", *ACCESS_DIRECTIVES))
"""Directives that determine settings together with others."""

_NAMING: Final = ("loadmodule", "client-output-buffer-limit")
"""Directives that may be repeated, and whose first argument says what they apply to."""

_IMPORT: Final = "load the data with hypercache import"
_ADVICE: Final = {
    **dict.fromkeys(("replicaof", "masterauth", "masteruser", "cluster-enabled"), "nodes form a cluster with cluster.join"),
    **dict.fromkeys(("dbfilename", "appendfilename", "appenddirname"), _IMPORT),
    **dict.fromkeys(("daemonize", "pidfile", "logfile", "supervised"), "see twistd --help and the systemd unit"),
    **dict.fromkeys(("slowlog-log-slower-than", "slowlog-max-len", "latency-monitor-threshold"), "use CONFIG SET"),
    "client-output-buffer-limit": "resp.output_max is the limit for all clients",
    "io-threads": "a node uses one core; run several nodes",
    "loadmodule": "Redis modules are not supported",
    "min-replicas-to-write": "use a store of level quorum",
    "tls-auth-clients-user": "see resp.certificate_user",
    "tls-key-file-pass": "decrypt the key with openssl pkey",
}


class Conversion(NamedTuple):
    """The settings by name, and a line for each directive that was not converted."""

    settings: dict[str, Any]
    remarks: list[str]

    def as_toml(self) -> str:
        """Return the settings file. The remarks are comments at its end."""
        sections: dict[str, dict[str, Any]] = {}
        for name, value in sorted(self.settings.items()):
            section, _, key = name.partition(".")
            sections.setdefault(section, {})[key] = value
        text = sections_as_toml(sections, {})
        if self.remarks:
            text += "\n# Not converted:\n" + "".join(f"# {remark}\n" for remark in self.remarks)
        return text.lstrip()


def convert(path: Path, users_file: Path | None = None) -> Conversion:
    """Convert a file and those that it includes. Raises ConfigurationError, or OSError, if one cannot be read.

    It also raises ConfigurationError if the result would allow what Redis refuses.
    The ``user`` lines are written to ``users_file``, which must not exist.
    """
    result = Conversion({}, [])
    directives = list(_directives(path, 0))
    last = {each.name: each for each in directives}
    values = {name: each.value for name, each in last.items()}
    for each in directives:
        if each.name in _SETTINGS:
            if each is last[each.name]:
                _convert_simple(each, result)
        elif each.name not in _COMBINED:
            # Values are left out, because they may be secrets.
            subject = f" ({each.arguments[0]!a})" if each.name in _NAMING else ""
            result.remarks.append(f"{each.origin}: {each.name}: {_ADVICE.get(each.name, 'no counterpart')}{subject}")
    access = Access(directives, users_file, result.settings, result.remarks)
    access.convert()
    _convert_persistence(values, [each.value for each in directives if each.name == "save"], result)
    faults = given_settings(result.settings).faults
    if faults:
        raise ConfigurationError(f"{path}: {faults[0]}")
    access.write_users()
    return result


def _directives(path: Path, depth: int) -> Iterator[Directive]:
    with path.open("rb") as file:
        data = file.read(_FILE_MAX_BYTES + 1)
    if len(data) > _FILE_MAX_BYTES:
        raise ConfigurationError(f"{path} has more than {_FILE_MAX_BYTES} bytes; is it the right file?")
    for number, line in enumerate(decoded(data, str(path)).split("\n"), 1):
        origin = f"{path.name if path.name.isprintable() else ascii(path.name)}:{number}"
        words = [] if line.lstrip().startswith("#") else split_quoted(line.encode())
        if words is None:
            raise ConfigurationError(f"{origin}: unbalanced quotes")
        if not words:
            continue
        try:
            name, *arguments = (word.decode() for word in words)
        except UnicodeDecodeError:
            raise ConfigurationError(f"{origin}: the value is not UTF-8") from None
        if not arguments or not name[:1].isalpha() or not name.isprintable() or arguments[0] == "=":
            raise ConfigurationError(f"{origin}: expected a directive and its value, as in: maxmemory 1gb")
        if name.lower() != "include":
            yield Directive(_current_name(name), arguments, origin)
            continue
        if depth == _INCLUDES_MAX_DEPTH:
            raise ConfigurationError(f"{origin}: includes are nested more than {_INCLUDES_MAX_DEPTH} deep")
        pattern = str(path.parent / arguments[0])
        included = sorted(glob.glob(pattern)) if glob.has_magic(arguments[0]) else [pattern]  # noqa: PTH207 - may be absolute
        if len(arguments) > 1:
            raise ConfigurationError(f"{origin}: include takes one file or pattern")
        # Redis may find files that this process cannot list, or that are relative to its working directory.
        if not included and not (Path(arguments[0]).is_absolute() and os.access(Path(pattern).parent, os.R_OK)):
            raise ConfigurationError(f"{origin}: include: no file matches; give an absolute path, in a folder that can be read")
        for each in included:
            yield from _directives(Path(each), depth + 1)


def _current_name(name: str) -> str:
    """Return the name that Redis 7 uses for a directive."""
    name = name.lower().replace("slave", "replica").replace("ziplist", "listpack").replace("primary", "master")
    return "busy-reply-threshold" if name == "lua-time-limit" else name


def _convert_simple(directive: Directive, result: Conversion) -> None:
    setting, value = _SETTINGS[directive.name], directive.value
    if setting == "resp.busy_reply_threshold":
        value += "ms"
    elif setting == "log.level":
        value = {"verbose": "debug", "notice": "info", "nothing": "error"}.get(value.lower(), value)
    reading = given_settings({setting: value})
    if reading.faults:
        raise ConfigurationError(f"{directive.origin}: {reading.faults[0]}")
    section, _, key = setting.partition(".")
    parsed = getattr(getattr(reading.settings, section), key)
    result.settings[setting] = int(value) if not isinstance(parsed, str) and value.removeprefix("-").isdecimal() else value


def _convert_persistence(values: dict[str, str], saves: list[str], result: Conversion) -> None:
    settings = result.settings
    numbers: list[str] = []
    for save in saves or [_DEFAULT_SAVE]:
        numbers = [*numbers, *save.split()] if save else []
    if len(numbers) % 2 or not all(map(str.isdecimal, numbers)):
        raise ConfigurationError("save takes pairs of seconds and changes, as in: save 300 100")
    if values.get("appendonly", "no").lower() == "yes":
        settings["persistence.mode"] = "log"
    elif numbers:
        settings["persistence.mode"] = "snapshot"
        settings["persistence.snapshot_after"] = [" ".join(pair) for pair in zip(numbers[::2], numbers[1::2], strict=True)]
    else:
        settings["persistence.mode"] = "none"
    if "dir" in values:
        # A directory of its own, so that Redis can keep running during the migration.
        settings["node.data_dir"] = str(Path(values["dir"]) / "hypercache-data")
