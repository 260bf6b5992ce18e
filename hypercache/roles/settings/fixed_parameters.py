"""Redis' names for what a node's start decides: CONFIG GET tells it, and CONFIG SET takes what is so already.

Programs that know Redis set what they need, and most need what is there.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.limits import EXPIRY_TICK_SECONDS
from hypercache.resp.parameters import Parameter
from hypercache.store.table import USES_FACTOR

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.config import Settings

_CLIENTS: Final = {"none": "no", "optional": "optional", "require": "yes"}


def fixed(name: str, read: Callable[[], str], decides: str) -> Parameter:
    """Return a setting that stays what it is. ``decides`` names the node's own setting, whose change takes a start."""

    def keep(value: str) -> None:
        if value.lower().split() != read().lower().split():
            raise ValueError(f"it is chosen at the start, by {decides}")

    return Parameter(name, read, keep)


def fixed_parameters(settings: Settings, port_of: Callable[[str], int]) -> list[Parameter]:
    """Return what the settings of a node say by Redis' names."""
    kept, tls = settings.persistence, settings.resp_tls

    def save_points() -> str:
        return " ".join(kept.snapshot_after) if kept.mode == "snapshot" else ""

    def port(*, secured: bool) -> str:
        return str(port_of("resp") if bool(tls.certificate) is secured else 0)

    def texts(section: str, **names: str) -> list[Parameter]:
        return [fixed(redis.replace("_", "-"), partial(str, text), section) for redis, text in names.items()]

    return [
        fixed("port", lambda: port(secured=False), "resp.listen"),
        fixed("tls-port", lambda: port(secured=True), "resp.listen and resp_tls"),
        fixed("bind", lambda: _host(settings.resp.listen), "resp.listen"),
        fixed("save", save_points, "persistence.mode and persistence.snapshot_after"),
        fixed("appendonly", lambda: "yes" if kept.mode == "log" else "no", "persistence.mode"),
        fixed("appendfsync", lambda: kept.fsync, "persistence.fsync"),
        fixed("auto-aof-rewrite-percentage", lambda: str(kept.rewrite_growth), "persistence.rewrite_growth"),
        fixed("auto-aof-rewrite-min-size", lambda: str(kept.rewrite_after), "persistence.rewrite_after"),
        fixed("cluster-node-timeout", lambda: str(int(settings.cluster.silence * 1000)), "cluster.silence"),
        *texts(
            "resp_tls",
            tls_cert_file=tls.certificate,
            tls_key_file=tls.key,
            tls_ca_cert_file=tls.ca,
            tls_auth_clients=_CLIENTS[tls.clients],
        ),
        *texts("the program", hz=str(round(1 / EXPIRY_TICK_SECONDS)), lfu_log_factor=str(USES_FACTOR), lfu_decay_time="1"),
        Parameter("databases", lambda: str(settings.resp.databases)),
        Parameter("dir", lambda: settings.node.data_dir),
        Parameter("aclfile", lambda: settings.resp.users_file),
        Parameter("enable-debug-command", lambda: settings.resp.debug_command),
    ]


def _host(listen: str) -> str:
    """Return the address that a port for clients listens on, as ``bind`` has it."""
    return "127.0.0.1" if listen.isdigit() else listen.rpartition(":")[0].strip("[]") or listen
