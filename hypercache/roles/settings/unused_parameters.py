"""Redis parameters that have no effect here, because they tune Redis internals.

Applications set them along with others and expect success, so their values are stored and ignored. Parameters that imply a
guarantee (``min-replicas-to-write``, ``replicaof``) are refused.
"""

from functools import partial
from typing import Final

from hypercache.resp.parameters import Parameter, parse_integer, parse_memory

_INT_MAX: Final = (1 << 31) - 1
_LONG_MAX: Final = (1 << 63) - 1

_SWITCHES: Final = {
    **dict.fromkeys(
        (
            "aof-timestamp-enabled",
            *("lazyfree-lazy-eviction", "lazyfree-lazy-expire", "lazyfree-lazy-server-del", "lazyfree-lazy-user-del"),
            *("lazyfree-lazy-user-flush", "no-appendfsync-on-rewrite", "rdb-del-sync-files", "repl-disable-tcp-nodelay"),
            "replica-lazy-flush",
        ),
        "no",
    ),
    **dict.fromkeys(
        (
            *("activerehashing", "aof-load-truncated", "aof-rewrite-incremental-fsync", "aof-use-rdb-preamble"),
            *("crash-log-enabled", "crash-memcheck-enabled", "dynamic-hz", "jemalloc-bg-thread"),
            *("rdb-save-incremental-fsync", "rdbcompression", "repl-diskless-sync", "replica-read-only"),
            "replica-serve-stale-data",
        ),
        "yes",
    ),
}
_NUMBERS: Final = {
    "active-defrag-cycle-max": (25, 1, 99),
    "active-defrag-cycle-min": (1, 1, 99),
    "active-defrag-max-scan-fields": (1000, 1, _LONG_MAX),
    "active-defrag-threshold-lower": (10, 0, 1000),
    "active-defrag-threshold-upper": (100, 0, 1000),
    "active-expire-effort": (1, 1, 10),
    "list-compress-depth": (0, 0, _INT_MAX),
    "maxmemory-eviction-tenacity": (10, 0, 100),
    "repl-backlog-ttl": (3600, 0, _LONG_MAX),
    "repl-diskless-sync-delay": (5, 0, _INT_MAX),
    "repl-ping-replica-period": (10, 1, _INT_MAX),
    "repl-timeout": (60, 1, _INT_MAX),
    "replica-priority": (100, 0, _INT_MAX),
}
"""Default, minimum and maximum."""

_IMMUTABLE: Final = {"daemonize": "no", "io-threads": "1", "replicaof": "", "supervised": "no"}
"""Read-only parameters. Redis also accepts these only at start-up."""

_SIZES: Final = {"active-defrag-ignore-bytes": 100 << 20, "repl-backlog-size": 1 << 20}


def unused_parameters() -> list[Parameter]:
    """Return the ignored parameters, including the older "slave" aliases."""
    values = {
        **_SWITCHES,
        **{name: str(default) for name, (default, _, _) in _NUMBERS.items()},
        **{name: str(size) for name, size in _SIZES.items()},
    }

    def parameter(name: str, alias: str) -> Parameter:
        def write(value: str) -> None:
            if name in _SWITCHES:
                if value.lower() not in ("yes", "no"):
                    raise ValueError("argument must be 'yes' or 'no'")
                values[name] = value.lower()
            elif name in _SIZES:
                values[name] = str(parse_memory(value))
            else:
                _, lowest, highest = _NUMBERS[name]
                values[name] = str(parse_integer(value, lowest, highest))

        return Parameter(alias, lambda: values[name], write)

    names = {each: name for name in values for each in (name, name.replace("replica", "slave"))}
    immutable = {each: value for name, value in _IMMUTABLE.items() for each in (name, name.replace("replica", "slave"))}
    return [
        *(parameter(name, alias) for alias, name in names.items()),
        *(Parameter(name, partial(str, value)) for name, value in immutable.items()),
    ]
