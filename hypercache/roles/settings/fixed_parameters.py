"""Redis configuration parameters that are fixed at start-up.

CONFIG GET reports them, and CONFIG SET accepts only the current value. Redis applications set the values that they need, and these
usually match.
"""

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
    """Return a parameter that accepts only its current value. ``decides`` names the start-up setting that determines it."""

    def keep(value: str) -> None:
        if value.lower().split() != read().lower().split():
            raise ValueError(f"it is chosen at the start, by {decides}")

    return Parameter(name, read, keep)


def fixed_parameters(settings: Settings, port_of: Callable[[str], int]) -> list[Parameter]:
    """Return the start-up settings under their Redis names."""
    persistence, tls = settings.persistence, settings.resp_tls

    def save_points() -> str:
        return " ".join(persistence.snapshot_after) if persistence.mode == "snapshot" else ""

    def port(*, secured: bool) -> str:
        return str(port_of("resp") if bool(tls.certificate) is secured else 0)

    def texts(section: str, **names: str) -> list[Parameter]:
        return [fixed(redis.replace("_", "-"), partial(str, text), section) for redis, text in names.items()]

    return [
        fixed("port", lambda: port(secured=False), "resp.listen"),
        fixed("tls-port", lambda: port(secured=True), "resp.listen and resp_tls"),
        fixed("bind", lambda: _host(settings.resp.listen), "resp.listen"),
        fixed("save", save_points, "persistence.mode and persistence.snapshot_after"),
        fixed("appendonly", lambda: "yes" if persistence.mode == "log" else "no", "persistence.mode"),
        fixed("appendfsync", lambda: persistence.fsync, "persistence.fsync"),
        fixed("auto-aof-rewrite-percentage", lambda: str(persistence.rewrite_growth), "persistence.rewrite_growth"),
        fixed("auto-aof-rewrite-min-size", lambda: str(persistence.rewrite_after), "persistence.rewrite_after"),
        fixed("cluster-node-timeout", lambda: str(round(settings.cluster.failover_seconds * 1000)), "cluster.failover_after"),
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
    """Return the client port's listening address in the format of ``bind``."""
    return "127.0.0.1" if listen.isdigit() else listen.rpartition(":")[0].strip("[]") or listen
