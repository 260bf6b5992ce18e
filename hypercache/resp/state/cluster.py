"""How commands reach the rest of the cluster."""

from collections.abc import Callable

import msgspec

from hypercache.resp.commands.cluster.near_get import NearReads
from hypercache.resp.contracts import (
    Barrier,
    ClusterMembers,
    ClusterReports,
    Libraries,
    Metadata,
    NamedStores,
    Overrides,
    RemoteClients,
)
from hypercache.resp.external_replicas import ExternalReplicas
from hypercache.resp.remotes import Remotes
from hypercache.resp.topology import Topology
from hypercache.resp.wait.service import WaitService


class ClusterServices(msgspec.Struct, kw_only=True):
    """The cluster as seen by commands. A node has all services, a proxy some, and an engine without a cluster none."""

    feature_level: Callable[[], int]  # returns the cluster's level, as far as this member knows
    stores: NamedStores | None = None
    members: ClusterMembers | None = None
    barrier: Barrier | None = None
    overrides: Overrides | None = None  # if None, all parameters are local
    reports: ClusterReports | None = None
    copies: WaitService | None = None  # serves WAIT
    # Gets the number and the session or bundle of forwarded commands that have timed out (`hypercache.routing._origins`).
    forward_timed_out: Callable[[int, object], None] | None = None

    # A proxy has no keys and represents the whole cluster, so it lacks these.
    topology: Topology | None = None  # slot ownership
    libraries: Libraries | None = None
    metadata: Metadata | None = None
    position: object = None  # the `hypercache.changes.position.StreamPosition`, for the compiled core
    near: NearReads | None = None  # sends invalidations to near caches
    external_replicas: ExternalReplicas | None = None  # serves PSYNC
    # Commits the record of an import from its JSON, or forgets all for None. The callback gets the reply.
    record_import: Callable[[bytes | None, Callable[[bytes], None]], None] | None = None
    remotes: Remotes | None = None  # the source and standby clusters
    clients: RemoteClients | None = None  # the clients of other members
