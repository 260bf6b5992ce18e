"""The settings that are also CONFIG SET parameters, and the settings reload, which applies what can change at run time."""

from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from twisted.logger import Logger

from hypercache.config import EncodingSettings, Settings, setting_names
from hypercache.config.sections import WITH_SUBSECTIONS
from hypercache.errors import CommandError, ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.net.resp_server.factory import ClientFactory

_log = Logger()

CLUSTER_WIDE: Final = {
    "memory.policy": "maxmemory-policy",
    "memory.samples": "maxmemory-samples",
    "resp.value_max": "proto-max-bulk-len",
    "resp.notify_keyspace_events": "notify-keyspace-events",
    "resp.busy_reply_threshold": "busy-reply-threshold",
    "resp.acl_pubsub_default": "acl-pubsub-default",
    "resp.idle_timeout": "timeout",
    "resp.query_buffer": "client-query-buffer-limit",
    "resp.output_max": "client-output-buffer-limit",
    **{f"encoding.{key}": key.replace("_", "-") for key in EncodingSettings.__struct_fields__},
}
"""The settings that concern data or limit each client, and their CONFIG SET names. CONFIG SET changes these on all nodes."""

PARAMETERS: Final = {
    **CLUSTER_WIDE,
    "memory.maxmemory": "maxmemory",
    "memory.maxmemory_clients": "maxmemory-clients",
    "resp.max_clients": "maxclients",
    "resp.tcp_keepalive": "tcp-keepalive",
    "resp.password": "requirepass",
    "resp.second_password": "requirepass-second",
}
"""Reloadable settings and their CONFIG SET names."""

LIMITS: Final = {"resp.output_pause": "output_pause", "resp.output_stall": "output_stall"}
"""Reloadable settings and their attributes in `ClientLimits`."""

TOKENS: Final = "jwt."
"""All settings with this prefix are reloadable."""


def parameter_text(settings: Settings, name: str) -> str:
    """Return a setting in the format of CONFIG SET."""
    value = attrgetter(name)(settings)
    if name == "resp.busy_reply_threshold":
        return str(round(value * 1000))
    if name == "resp.output_max":
        return f"normal {value} 0 0"
    return f"{value:g}" if isinstance(value, float) else str(value)


def configured_text(settings: Settings, name: str) -> str | None:
    """Return a setting in the format of CONFIG SET, or None if it has its default."""
    text = parameter_text(settings, name)
    return None if text == parameter_text(Settings(), name) else text


def apply_settings(before: Settings, after: Settings, clients: ClientFactory | None) -> None:
    """Apply the changed settings. A value from CONFIG SET stays unless its setting has changed too."""
    applied, postponed = [], []
    changed = dict(_differing(before, after))
    issuers = None if clients is None else clients.server.users.token_issuers
    if issuers is not None and (of_tokens := [name for name in changed if name.startswith(TOKENS)]):
        # They change together, because a mapping is safe only with the issuer and the claim for which it was written.
        try:
            issuers.configure(after.jwt)
            applied += of_tokens
        except ConfigurationError as error:
            _log.error("[jwt] was not changed: {reason}", reason=error)
        changed = {name: value for name, value in changed.items() if name not in of_tokens}
    for name, value in changed.items():
        if clients is not None and name in LIMITS:
            setattr(clients.limits, LIMITS[name], value)
        elif clients is not None and name in PARAMETERS:
            try:
                clients.server.config.parameters.set_all([(PARAMETERS[name], parameter_text(after, name))])
            except CommandError as refusal:
                _log.error("{name} was not changed: {reason}", name=name, reason=refusal.line)
                continue
            if name in CLUSTER_WIDE and clients.server.cluster.overrides is not None:
                clients.server.cluster.overrides.reconfigured(PARAMETERS[name], configured_text(after, name))
        else:
            postponed.append(name)
            continue
        applied.append(name)
    if clients is not None:
        refused = [name for name, _ in _differing(before, after) if name not in (*applied, *postponed)]
        clients.server.users.audit.record_reload(applied, refused)
    _log.info("settings reloaded; changed: {applied}", applied=", ".join(applied) or "nothing")
    if postponed:
        _log.warn("{postponed}: a restart is required", postponed=", ".join(postponed))


def reloaded(settings: Settings, before: Settings, after: Settings) -> Settings:
    """Return ``settings`` with those changes between two readings that take effect without a restart."""
    for name, value in _differing(before, after):
        if name in LIMITS or name in PARAMETERS:
            section, _, key = name.partition(".")
            settings = replace(settings, **{section: replace(getattr(settings, section), **{key: value})})
    return replace(settings, jwt=after.jwt)


def _differing(before: Settings, after: Settings) -> Iterator[tuple[str, Any]]:
    old, new = _by_name(before), _by_name(after)
    yield from ((name, new.get(name)) for name in old | new if new.get(name) != old.get(name))


def _by_name(settings: Settings) -> dict[str, Any]:
    own = {name: attrgetter(name)(settings) for name in setting_names()}
    return own | {f"{each}.{name}": value for each in WITH_SUBSECTIONS for name, value in getattr(settings, each).sections}
