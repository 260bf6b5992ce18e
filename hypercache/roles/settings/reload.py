"""Settings reload: applies the changes that can take effect at run time, and logs those that require a restart."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import asdict
from twisted.logger import Logger

from hypercache.errors import CommandError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.config import Settings
    from hypercache.net.resp_server.protocol import ClientFactory

_log = Logger()

PARAMETERS: Final = {
    "memory.maxmemory": "maxmemory",
    "memory.policy": "maxmemory-policy",
    "memory.samples": "maxmemory-samples",
    "resp.max_clients": "maxclients",
    "resp.idle_timeout": "timeout",
    "resp.tcp_keepalive": "tcp-keepalive",
    "resp.password": "requirepass",
    "resp.value_max": "proto-max-bulk-len",
    "resp.query_buffer": "client-query-buffer-limit",
}
"""Reloadable settings and their CONFIG SET names."""

LIMITS: Final = {"resp.output_pause": "output_pause", "resp.output_max": "output_max", "resp.output_stall": "output_stall"}
"""Reloadable settings and their attributes in `ClientLimits`."""


def apply_settings(before: Settings, after: Settings, clients: ClientFactory | None) -> None:
    """Apply the changed settings. A value from CONFIG SET stays unless its setting has changed too."""
    taken, left = [], []
    for name, value in _differing(before, after):
        if clients is not None and name in LIMITS:
            setattr(clients.limits, LIMITS[name], value)
        elif clients is not None and name in PARAMETERS:
            text = f"{value:g}" if isinstance(value, float) else str(value)
            try:
                clients.server.parameters.set_all([(PARAMETERS[name], text)])
            except CommandError as refusal:
                _log.error("{name} stays as it was: {reason}", name=name, reason=refusal.line)
                continue
        else:
            left.append(name)
            continue
        taken.append(name)
    _log.info("read the settings again; changed: {taken}", taken=", ".join(taken) or "nothing")
    if left:
        _log.warn("{left}: taken at the next start", left=", ".join(left))


def _differing(before: Settings, after: Settings) -> Iterator[tuple[str, Any]]:
    for section in before.__struct_fields__:
        old, new = asdict(getattr(before, section)), asdict(getattr(after, section))
        yield from ((f"{section}.{key}", value) for key, value in new.items() if value != old[key])
