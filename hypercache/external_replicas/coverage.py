"""Decides which kinds of data one replica gets, and finds what it would lack besides the keys that its feeds read."""

from typing import TYPE_CHECKING, Final

from hypercache.config.data_kinds import FIELD_TTLS, FILTERS, FUNCTIONS, INDEXES, PLUGINS, STORES, kind_of_metadata
from hypercache.errors import CommandError
from hypercache.external_replicas.encoder import COMMANDS, EXCLUDED, LATE_FIELD_TTLS
from hypercache.external_replicas.refusals import WOULD_LACK, would_lack
from hypercache.search.schema import definition_arguments
from hypercache.transfer.checkpoint import CHECKPOINT_STORE

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from hypercache.cluster_state.state import PluginMetadata
    from hypercache.config.sections import RespSettings
    from hypercache.external_replicas.outbound.subscriber import Subscriber
    from hypercache.resp.external_replicas import Handshake

_VALKEY_WITH_FIELD_TTLS: Final = (9,)
_DETAIL_MAX_CHARACTERS: Final = 60


class Coverage:
    """``names`` has the store of each database number. The methods ``lack_of_…`` return a refusal, or an empty string.

    Attributes:
        options: for `hypercache.external_replicas.encoder.RedisEncoder`.
        indexes: for `hypercache.external_replicas.stream.ReplicationStream.set_indexes`, as of the last `lack_of_metadata`.
    """

    def __init__(self, handshake: Handshake, settings: RespSettings, names: Sequence[str]) -> None:
        self.indexes: dict[bytes, list[bytes]] = {}
        self._names = names
        self._excluded = frozenset(settings.replica_exclude)
        self._checked: list[PluginMetadata] = []  # the latest metadata of which the replica lacks nothing
        self._impossible: set[str] = set()  # the kinds that no setting can make it take
        options = {*settings.replica_supports, *(EXCLUDED + kind for kind in self._excluded)}
        if handshake.valkey_version >= _VALKEY_WITH_FIELD_TTLS:
            options |= {FIELD_TTLS, LATE_FIELD_TTLS}
        elif handshake.valkey_version:
            self._impossible.add(FIELD_TTLS)
        elif "rdb-channel-repl" in handshake.capabilities:  # Redis 8
            options.add(FIELD_TTLS)
        if handshake.valkey_version:
            # Its modules have another format for filters, and other options for FT.CREATE.
            self._impossible |= {FILTERS, INDEXES}
        if handshake.is_snapshot_only:
            self._impossible |= {FIELD_TTLS, INDEXES}
        else:
            options.add(COMMANDS)
        self.options = frozenset(options - self._impossible)

    def lack_of_libraries(self, errors: Mapping[str, str]) -> str:
        """Check the result of the libraries' trial loads."""
        if not errors or FUNCTIONS in self._excluded:
            return ""
        name = min(errors)
        return would_lack(FUNCTIONS, name.encode(), errors[name][:_DETAIL_MAX_CHARACTERS])

    def lack_of_keys(self, subscriber: Subscriber) -> str:
        """Check what the feeds report."""
        if STORES not in self._excluded and (stores := subscriber.other_stores - {CHECKPOINT_STORE}):
            return would_lack(STORES, min(stores).encode(), "see HYPERCACHE.STORE MAP")
        if subscriber.left_out and not self._excluded:
            return f"{WOULD_LACK}keys of plug-in types, which a node of release 0.7.0 does not send; finish the upgrade"
        return ""

    def lack_of_metadata(self, metadata: Iterable[PluginMetadata]) -> str:
        """Check the metadata of the plug-ins, and update `indexes`."""
        current = list(metadata)
        if current == self._checked:
            return ""
        indexes: dict[bytes, list[bytes]] = {}
        for each in current:
            kind, example = kind_of_metadata(each.plugin), min(each.entries)
            detail, may_support = "", False
            if each.store not in self._names:
                kind, example, detail = STORES, each.store.encode(), "see HYPERCACHE.STORE MAP"
            elif kind == PLUGINS:
                detail = f"metadata of {each.plugin}"
            elif each.store != self._names[0]:
                detail = "Redis has indexes only in database 0"
            elif INDEXES not in self.options:
                may_support = INDEXES not in self._impossible
            else:
                try:
                    indexes = {name: definition_arguments(entry) for name, entry in each.entries.items()}
                    continue
                except CommandError as error:
                    detail = error.line.removeprefix("ERR ")
            if kind not in self._excluded:
                return would_lack(kind, example, detail, may_support=may_support)
        self._checked, self.indexes = current, indexes
        return ""
