"""The parameters of CONFIG GET and CONFIG SET, under their Redis names."""

from functools import partial
from typing import TYPE_CHECKING

from hypercache.errors import ConfigurationError
from hypercache.resp.acl.sources import PASSWORD_NAMES
from hypercache.resp.execution.import_source import IMPORT_MODE
from hypercache.resp.parameters import Parameter, Parameters, parse_integer, parse_memory
from hypercache.resp.state._write_watch import IMPORT_WATCH
from hypercache.roles.process.fd_limits import clients_that_fit
from hypercache.roles.settings.fixed_parameters import fixed_parameters
from hypercache.roles.settings.unused_parameters import unused_parameters
from hypercache.store.eviction import REDIS_NAMES, policy_named

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.config import Settings
    from hypercache.net.resp_server.factory import ClientLimits
    from hypercache.resp import ServerContext
    from hypercache.resp.lua.runner import Scripting
    from hypercache.resp.stats.slowlog_monitor import CommandMonitor
    from hypercache.store import EvictionPolicy, Keyspace
    from hypercache.values.encoding_limits import Packing

_INT_MAX = (1 << 31) - 1
_LONG_MAX = (1 << 63) - 1
_WHOLE_PERCENT = 100
_CLASSES = ("normal", "pubsub")


def node_parameters(
    settings: Settings,
    keyspace: Keyspace,
    server: ServerContext,
    limits: ClientLimits,
    policies: Mapping[str, EvictionPolicy],
    port_of: Callable[[str], int],
) -> Parameters:
    """Return all parameters of a node."""
    return Parameters(
        [
            *_of_memory(keyspace, policies),
            _switch(IMPORT_MODE, keyspace, "importing"),
            Parameter(IMPORT_WATCH, lambda: server.admission.write_watch.state, server.admission.write_watch.set_state),
            *_of_clients(server, limits, settings),
            *_of_scripts(server.scripting),
            *_of_users(server),
            *_of_command_logs(server.monitor),
            _number("latency-monitor-threshold", server.monitor, "latency_threshold"),
            *_of_latencies(server.monitor),
            _number("tracking-table-max-keys", server.trackers, "max_keys", highest=_LONG_MAX),
            Parameter(
                "notify-keyspace-events", lambda: server.config.events.classes, partial(setattr, server.config.events, "classes")
            ),
            *_packing(server.packing),
            *fixed_parameters(settings, port_of),
            *unused_parameters(),
        ]
    )


def _number(name: str, owner: object, field: str, lowest: int = 0, highest: int = _INT_MAX) -> Parameter:
    """Return an integer parameter that is stored in an attribute of ``owner``."""

    def write(value: str) -> None:
        setattr(owner, field, parse_integer(value, lowest, highest))

    return Parameter(name, lambda: str(int(getattr(owner, field))), write)


def _switch(name: str, owner: object, field: str) -> Parameter:
    """Return a yes-or-no parameter that is stored in an attribute of ``owner``."""

    def write(value: str) -> None:
        if value.lower() not in ("yes", "no"):
            raise ValueError("argument must be 'yes' or 'no'")
        setattr(owner, field, value.lower() == "yes")

    return Parameter(name, lambda: "yes" if getattr(owner, field) else "no", write)


def _alias(parameter: Parameter, name: str) -> Parameter:
    return Parameter(name, parameter.read, parameter.write, parameter.name)


def _of_memory(keyspace: Keyspace, policies: Mapping[str, EvictionPolicy]) -> list[Parameter]:
    redis_names = {ours: redis for redis, ours in REDIS_NAMES.items()}

    def set_maxmemory(value: str) -> None:
        keyspace.maxmemory = parse_memory(value)

    def set_policy(value: str) -> None:
        try:
            keyspace.policy = policy_named(value, policies)
        except ConfigurationError:
            names = (*REDIS_NAMES, *(name for name in policies if name not in redis_names))
            raise ValueError(f"argument(s) must be one of the following: {', '.join(names)}") from None

    return [
        Parameter("maxmemory", lambda: str(keyspace.configured_maxmemory), set_maxmemory),
        Parameter("maxmemory-policy", lambda: redis_names.get(keyspace.policy.name, keyspace.policy.name), set_policy),
        _number("maxmemory-samples", keyspace, "samples", 1, 64),
        _switch("activedefrag", keyspace.defragmenter, "is_enabled"),
    ]


def parse_clients_memory(value: str) -> int:
    """Return ``maxmemory-clients`` as `ClientLimits.memory_max`. Raises ValueError if it is invalid."""
    share = value.removesuffix("%").strip()
    if "%" not in value or not share.isdecimal():
        try:
            return parse_memory(value.replace(" ", ""))
        except ValueError:
            raise ValueError("argument must be a memory or percent value") from None
    if int(share) > _WHOLE_PERCENT:
        raise ValueError(f"percentage argument must be less or equal to {_WHOLE_PERCENT}")
    return -int(share)


def _of_clients(server: ServerContext, limits: ClientLimits, settings: Settings) -> list[Parameter]:
    def set_max_clients(value: str) -> None:
        wanted = parse_integer(value, 1, _INT_MAX)
        fitting = clients_that_fit(wanted, settings.cluster.handshakes_max)
        if fitting < wanted:
            raise ValueError(f"so many files may not be open (ulimit -n); there is room for {fitting} clients")
        limits.max_clients = wanted

    def set_value_max(value: str) -> None:
        # A lower setting stays reachable, for a reset.
        limits.value_max = server.value_max_bytes = max(min(1024 * 1024, settings.resp.value_max), parse_memory(value))

    def set_query_buffer(value: str) -> None:
        limits.query_buffer = max(min(1024 * 1024, settings.resp.query_buffer), parse_memory(value))

    def memory_max() -> str:
        return f"{-limits.memory_max}%" if limits.memory_max < 0 else str(limits.memory_max)

    def set_memory_max(value: str) -> None:
        limits.memory_max = parse_clients_memory(value)
        server.clients.limit_memory()

    def output_limits() -> str:
        return " ".join(f"{kind} {limits.output_max if kind in _CLASSES else 0} 0 0" for kind in ("normal", "slave", "pubsub"))

    def set_output_limits(value: str) -> None:
        words = value.lower().split()
        if not words or len(words) % 4 or any(kind not in (*_CLASSES, "slave", "replica") for kind in words[::4]):
            raise ValueError("Invalid client class specified in buffer limit configuration.")
        try:
            hard_limits = {kind: parse_memory(limit) for kind, limit in zip(words[::4], words[1::4], strict=True)}
        except ValueError:
            raise ValueError("Error in hard, soft or soft_seconds setting in buffer limit configuration.") from None
        chosen = {hard_limits[kind] or _LONG_MAX for kind in _CLASSES if kind in hard_limits}
        if len(chosen) > 1:
            raise ValueError("normal and pubsub clients have one limit here")
        limits.output_max = max(chosen, default=limits.output_max)

    return [
        Parameter("maxclients", lambda: str(limits.max_clients), set_max_clients),
        Parameter("maxmemory-clients", memory_max, set_memory_max),
        _number("timeout", limits, "idle_timeout"),
        _number("tcp-keepalive", limits, "tcp_keepalive"),
        Parameter("proto-max-bulk-len", lambda: str(limits.value_max), set_value_max),
        Parameter("client-query-buffer-limit", lambda: str(limits.query_buffer), set_query_buffer),
        Parameter("client-output-buffer-limit", output_limits, set_output_limits),
    ]


def _of_scripts(scripting: Scripting) -> list[Parameter]:
    def set_busy_after(value: str) -> None:
        scripting.busy_after = parse_integer(value, 0, _INT_MAX) / 1000

    threshold = Parameter("busy-reply-threshold", lambda: str(round(scripting.busy_after * 1000)), set_busy_after)
    return [threshold, _alias(threshold, "lua-time-limit")]


def _of_command_logs(monitor: CommandMonitor) -> list[Parameter]:
    slower_than = _number("slowlog-log-slower-than", monitor.slow, "threshold", -1, _LONG_MAX)
    max_len = _number("slowlog-max-len", monitor.slow, "capacity")
    return [
        slower_than,
        max_len,
        _alias(slower_than, "commandlog-execution-slower-than"),
        _alias(max_len, "commandlog-slow-execution-max-len"),
        _number("commandlog-request-larger-than", monitor.large_requests, "threshold", -1, _LONG_MAX),
        _number("commandlog-large-request-max-len", monitor.large_requests, "capacity"),
        _number("commandlog-reply-larger-than", monitor.large_replies, "threshold", -1, _LONG_MAX),
        _number("commandlog-large-reply-max-len", monitor.large_replies, "capacity"),
    ]


def _of_latencies(monitor: CommandMonitor) -> list[Parameter]:
    def set_percentiles(value: str) -> None:
        try:
            chosen = tuple(map(float, value.split()))
        except ValueError:
            raise ValueError("Invalid latency-tracking-info-percentiles parameters") from None
        if not all(0 <= each <= 100 for each in chosen):
            raise ValueError("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]")
        monitor.percentiles = chosen

    def percentiles() -> str:
        return " ".join([f"{each:.10g}" for each in monitor.percentiles])

    return [
        _switch("latency-tracking", monitor, "reports_latencies"),
        Parameter("latency-tracking-info-percentiles", percentiles, set_percentiles),
    ]


def _of_users(server: ServerContext) -> list[Parameter]:
    users = server.users

    def password(name: str) -> Parameter:
        """Return a parameter that a reload of the settings writes. CONFIG SET calls `Users.set_passwords` instead."""
        return Parameter(
            name,
            lambda: users.known_password(name).decode("utf-8", "surrogateescape"),
            lambda value: users.configure(name, value.encode("utf-8", "surrogateescape")),
        )

    def set_channels(value: str) -> None:
        if value.lower() not in ("allchannels", "resetchannels"):
            raise ValueError("argument(s) must be one of the following: allchannels, resetchannels")
        users.all_channels = value.lower() == "allchannels"

    return [
        *map(password, PASSWORD_NAMES),
        Parameter("acl-pubsub-default", lambda: "allchannels" if users.all_channels else "resetchannels", set_channels),
        _number("acllog-max-len", users.denials, "capacity"),
    ]


def _packing(packing: Packing) -> list[Parameter]:
    """Return the listpack size limits, including their older ziplist names."""
    limits = [
        _number(field.replace("_", "-"), packing, field, -5 if field == "list_max_listpack_size" else 0)
        for field in packing.__struct_fields__
    ]
    renamed = [each for each in limits if "listpack" in each.name and not each.name.startswith("set-")]
    return [*limits, *(_alias(each, each.name.replace("listpack", "ziplist")) for each in renamed)]
