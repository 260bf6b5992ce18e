"""Former orders of the positional arguments of structs, from releases that inserted a field."""

from __future__ import annotations

from typing import Any, Final

import msgspec

_CLUSTER_TAIL: Final = """
    connect_timeout hello_timeout auth_timeout idle_timeout request_timeout request_attempts handshakes_max reconnect_first
    reconnect_max max_nodes max_frame receive_budget frame_timeout resync_bytes_max errors_max batch_frames batch_bytes batch_delay
    streams_max vnodes routing on_partition
"""
_SECTIONS: Final = """
    cluster admin memory replication persistence storage loading proxy raft security cluster_tls resp_tls admin_tls compression
    rate tracing plugins
"""
_COMMAND: Final = """
    name function arity flags keys group since summary subcommands access find_keys needs options joiner blocks answers_later
    runs_script steps shares flushes cluster_wide wants belongs categories channels find_access reaches between_nodes logged
    built_in has_keys only_key may_be_slow everywhere deletes min_arguments max_arguments denies_oom before_auth touches_session
    only_runs may_publish calls durations failures rejections syntax tips key_specs direct databases may_span sees_queues
    complexity is_indivisible traits timeout is_async
"""

ORDERS: Final = {
    "ClusterSettings": [
        f"""listen join bootstrap_expect id heartbeat silence busy_timeout {_CLUSTER_TAIL} sharding relay forward_timeout
        max_feature_level""",
        f"listen join id heartbeat silence {_CLUSTER_TAIL} forward_timeout",
    ],
    "Command": [_COMMAND],
    "RespSettings": [
        "listen password databases max_clients idle_timeout value_max query_buffer output_pause output_max output_stall"
    ],
    "SecuritySettings": ["insecure auth key_file signing clock_skew failure_delay"],
    "Settings": [f"node resp resp_cluster {_SECTIONS} json encoding log", f"node resp {_SECTIONS}"],
    "StorageSettings": ["backend url path batch flush_interval queue timeout"],
}
"""By class, its former orders, latest first."""


class FormerOrders(msgspec.StructMeta):
    """The metaclass of structs in `ORDERS`. Arguments that do not fit the current order get the first one that they fit."""

    @property
    def former_orders(self) -> list[list[str]]:
        """The field names of each former order."""
        return [order.split() for order in ORDERS.get(self.__name__, ())]

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        """Construct the struct."""
        if arguments and not _fits(self, self.__struct_fields__, arguments, named):
            for order in self.former_orders:
                if _fits(self, order, arguments, named):
                    return super().__call__(**dict(zip(order, arguments, strict=False)), **named)
        return super().__call__(*arguments, **named)


def _fits(struct: Any, order: Any, arguments: tuple[Any, ...], named: dict[str, Any]) -> bool:
    """Return whether each argument has a field of its own, and the type of that field's default."""
    defaults = dict(zip(reversed(struct.__struct_fields__), reversed(struct.__struct_defaults__), strict=False))
    return len(arguments) <= len(order) and all(
        name not in named and _is_like(value, defaults.get(name)) for name, value in zip(order, arguments, strict=False)
    )


def _is_like(value: object, default: object) -> bool:
    if isinstance(default, int | float):
        return type(value) is type(default) or (type(value), type(default)) == (int, float)
    return not isinstance(default, str | msgspec.Struct) or isinstance(value, type(default))
