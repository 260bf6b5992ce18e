"""The configuration that commands read and change."""

from collections.abc import Callable

import msgspec

from hypercache.config import Settings
from hypercache.resp.databases import DatabaseMap
from hypercache.resp.parameters import Parameters
from hypercache.resp.pubsub.keyspace_events import KeyspaceEvents
from hypercache.values.rdb_modules import NO_CONVERTERS, Converters


class ServerConfig(msgspec.Struct):
    """The settings of the client port, and the objects that apply them."""

    parameters: Parameters  # for CONFIG GET and SET
    database_map: DatabaseMap
    events: KeyspaceEvents
    output_max: Callable[[], int]  # returns the output limit of a client, in bytes
    settings: Settings = msgspec.field(default_factory=Settings)  # as at the start of the process
    modules: dict[str, int] = {}  # the versions that plug-ins declare for MODULE LIST, by name
    converters: Converters = NO_CONVERTERS  # for the values of Redis modules
