"""The configuration that commands read and change."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from hypercache.resp.databases import DatabaseMap
from hypercache.resp.parameters import Parameters
from hypercache.resp.pubsub.keyspace_events import KeyspaceEvents


class ServerConfig(msgspec.Struct):
    """The settings of the client port, and the objects that apply them."""

    parameters: Parameters  # for CONFIG GET and SET
    database_map: DatabaseMap
    events: KeyspaceEvents
    output_max: Callable[[], int]  # returns the output limit of a client, in bytes
    standalone: str = "auto"  # to which clients the plain port hides the cluster (``resp.standalone``)
