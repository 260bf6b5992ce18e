"""The services that a few commands need from their own node."""

from collections.abc import Mapping
from typing import Any

import msgspec

from hypercache.resp.commands.keys.migrate import MigrationPool
from hypercache.resp.commands.server.save import Persistence
from hypercache.resp.contracts import StorePlugins
from hypercache.resp.execution.fill_lease_issuer import FillLeaseIssuer
from hypercache.resp.execution.incremental import StepScheduler
from hypercache.resp.execution.plugin_writes import PluginWrites
from hypercache.resp.snapshots import Snapshots


class LocalServices(msgspec.Struct, kw_only=True):
    """Work that outlasts one call of a command. The services that need a reactor or a disk are None without one."""

    saving: Persistence | None = None
    targets: MigrationPool | None = None  # connection pool for MIGRATE
    snapshots: Snapshots | None = None  # serves backups
    steps: StepScheduler | None = None  # runs long commands incrementally; if None, they run in one step
    fill_leases: FillLeaseIssuer | None = None
    store_plugins: StorePlugins | None = None  # None in a proxy
    plugins: Mapping[str, Any] = {}  # the running instances of `hypercache.Plugin`, by name
    plugin_writes: PluginWrites = msgspec.field(default_factory=PluginWrites)
