"""Lists the classes that implement each protocol of `hypercache.core.contracts`, so that mypy checks them.

There is nothing to run. The list is outside the package because the core may not import the layers that use it.
"""

from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from hypercache.changes.dispatcher import Changes
    from hypercache.changes.outbox import Change
    from hypercache.changes.traced_keys import TracedKeys
    from hypercache.cluster.clients.auto_sharding import AutoSharding
    from hypercache.core import contracts
    from hypercache.net.layers.pipeline import LayerPipeline
    from hypercache.net.metrics import LinkMeters, Meter
    from hypercache.net.peers.factory import LinkSettings, PeerFactory
    from hypercache.net.peers.fast_path import FastPath
    from hypercache.net.peers.handler_registry import Router as HandlerRegistry
    from hypercache.net.peers.pending_requests import PendingRequests, RequestBatch, RequestNumbers
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.peers.responder import Responder
    from hypercache.net.peers.write_queue import WriteQueue
    from hypercache.net.reactor.direct_send import DirectClient
    from hypercache.net.reactor.epoll import DirectServer, EpollReactor
    from hypercache.net.resp_server.protocol import ClientProtocol
    from hypercache.net.streams.fragments import Fragmenter
    from hypercache.net.tls.transport import CompiledTLSTransport
    from hypercache.persistence.stores.fsync_guard import LogGuard
    from hypercache.proxy.batches import Batches
    from hypercache.proxy.forwarding import ProxyForwarding
    from hypercache.proxy.router import ProxyRouter, _ChangeToken
    from hypercache.raft_stores.gateway import _StoreLog
    from hypercache.raft_stores.stores import RefusingLog
    from hypercache.replication.quorum.guard import QuorumGuard
    from hypercache.replication.quorum.handlers import WriteHandler
    from hypercache.replication.ring_view import RingView
    from hypercache.replication.stream.handler import ReplicateHandler
    from hypercache.replication.stream.inbound import InboundStream
    from hypercache.replication.stream.peer_feed import PeerFeed
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.replication.stream.unit_feed import UnitFeed
    from hypercache.replication.sync.groups import SyncGroups
    from hypercache.resp.acl.account import Account
    from hypercache.resp.acl.permissions import Grants, Permissions
    from hypercache.resp.commands.server.transactions import Transaction
    from hypercache.resp.context import ServerContext
    from hypercache.resp.execution.blocking import WaitQueues
    from hypercache.resp.execution.engine import Engine
    from hypercache.resp.execution.long_running import ScriptScheduler
    from hypercache.resp.lua.cache import Script, ScriptCache
    from hypercache.resp.lua.runner import Scripting, ScriptRun
    from hypercache.resp.parser import RequestParser
    from hypercache.resp.pubsub.channels import Channels
    from hypercache.resp.pubsub.tracking import Trackers
    from hypercache.resp.session import Session
    from hypercache.resp.stats.histogram import Durations
    from hypercache.resp.stats.slowlog_monitor import CommandMonitor
    from hypercache.resp.stats.tracing import Sampler
    from hypercache.resp.table import Blocks, Command
    from hypercache.routing.bundles import Bundles
    from hypercache.routing.command_handler import CommandHandler, _CommandRunner
    from hypercache.routing.forwarding import Forwarding
    from hypercache.routing.reply_budget import ReplyBudget
    from hypercache.routing.router import Router
    from hypercache.storage_tier.loading.read_through import OriginSource, _Freshness
    from hypercache.storage_tier.write_behind.back_pressure import BackPressure
    from hypercache.store.fill_leases import FillLeases
    from hypercache.store.guards import Guards
    from hypercache.store.keyspace import Keyspace
    from hypercache.store.missing_keys import MissingKeys
    from hypercache.store.operation_log import OperationLog
    from hypercache.store.store import Store
    from hypercache.store.tombstones import Tombstones
    from hypercache.values.encoding_limits import Packing
    from hypercache.values.tags import Tagged
    from hypercache.wire.decoder import Decoder
    from hypercache.wire.kinds import Count, Entries, Fixed, Length, Number
    from hypercache.wire.messages import CommandReply
    from hypercache.wire.schema import Message, Schema
    from hypercache.wire.seals import Sealer, Unsealer

    T = TypeVar("T")

    def instance(cls: type[T]) -> T:
        """Return a value whose static type is the class."""
        return cls.__new__(cls)

    clock: list[contracts.ClockLike] = [instance(EpollReactor)]
    packing: list[contracts.PackingLike] = [instance(Packing)]
    tombstones: list[contracts.TombstonesLike] = [instance(Tombstones)]
    missing_keys: list[contracts.MissingKeysLike] = [instance(MissingKeys)]
    fill_leases: list[contracts.FillLeasesLike] = [instance(FillLeases)]
    tagged: list[contracts.TaggedLike] = [instance(Tagged)]
    operation_log: list[contracts.OperationLogLike] = [instance(OperationLog)]
    guard: list[contracts.GuardLike] = [instance(Guards), instance(QuorumGuard), instance(LogGuard)]
    store_log: list[contracts.StoreLogLike] = [instance(_StoreLog), instance(RefusingLog)]
    pressure: list[contracts.PressureLike] = [instance(BackPressure)]
    freshness: list[contracts.FreshnessLike] = [instance(_Freshness)]
    origin: list[contracts.OriginLike] = [instance(OriginSource)]
    sampler: list[contracts.SamplerLike] = [instance(Sampler)]
    proxy_router: list[contracts.ProxyRouterLike] = [instance(ProxyRouter)]
    store: list[contracts.StoreLike] = [instance(Store)]
    keyspace: list[contracts.KeyspaceLike] = [instance(Keyspace)]
    histogram: list[contracts.HistogramLike] = [instance(Durations)]
    blocks: list[contracts.BlocksLike] = [instance(Blocks)]
    command: list[contracts.CommandLike] = [instance(Command)]
    grants: list[contracts.GrantsLike] = [instance(Grants)]
    permissions: list[contracts.PermissionsLike] = [instance(Permissions)]
    account: list[contracts.AccountLike] = [instance(Account)]
    transaction: list[contracts.TransactionLike] = [instance(Transaction)]
    session: list[contracts.SessionLike] = [instance(Session)]
    parser: list[contracts.ParserLike] = [instance(RequestParser)]
    engine: list[contracts.EngineLike] = [instance(Engine)]
    wait_queues: list[contracts.WaitQueuesLike] = [instance(WaitQueues)]
    channels: list[contracts.ChannelsLike] = [instance(Channels)]
    trackers: list[contracts.TrackersLike] = [instance(Trackers)]
    monitor: list[contracts.MonitorLike] = [instance(CommandMonitor)]
    script: list[contracts.ScriptLike] = [instance(Script)]
    script_run: list[contracts.ScriptRunLike] = [instance(ScriptRun)]
    script_cache: list[contracts.ScriptCacheLike] = [instance(ScriptCache)]
    scripting: list[contracts.ScriptingLike] = [instance(Scripting)]
    scheduler: list[contracts.SchedulerLike] = [instance(ScriptScheduler)]
    auto_sharding: list[contracts.AutoShardingLike] = [instance(AutoSharding)]
    server: list[contracts.ServerLike] = [instance(ServerContext)]
    client_protocol: list[contracts.ClientProtocolLike] = [instance(ClientProtocol)]
    ring: list[contracts.RingLike] = [instance(RingView)]
    handover: list[contracts.HandoverLike] = [instance(SyncGroups), instance(_ChangeToken)]
    router: list[contracts.RouterLike] = [instance(Router), instance(ProxyRouter)]
    forwarding: list[contracts.ForwardingLike] = [instance(Forwarding), instance(ProxyForwarding)]
    bundles: list[contracts.BundlesLike] = [instance(Bundles)]
    read_batches: list[contracts.ReadBatchesLike] = [instance(Batches)]
    command_reply: list[contracts.CommandReplyLike] = [instance(CommandReply)]
    message: list[contracts.MessageLike] = [instance(Message)]
    field: list[contracts.FieldLike] = [instance(Number), instance(Fixed)]
    length_field: list[contracts.LengthFieldLike] = [instance(Length), instance(Count)]
    entries_field: list[contracts.EntriesFieldLike] = [instance(Entries)]
    schema: list[contracts.SchemaLike] = [instance(Schema)]
    decoder: list[contracts.DecoderLike] = [instance(Decoder)]
    sealer: list[contracts.SealerLike] = [instance(Sealer)]
    unsealer: list[contracts.UnsealerLike] = [instance(Unsealer)]
    meter: list[contracts.MeterLike] = [instance(Meter)]
    metrics: list[contracts.MetricsLike] = [instance(LinkMeters)]
    handlers: list[contracts.HandlersLike] = [instance(HandlerRegistry)]
    request_numbers: list[contracts.RequestNumbersLike] = [instance(RequestNumbers)]
    request_batch: list[contracts.RequestBatchLike] = [instance(RequestBatch)]
    pending_requests: list[contracts.PendingRequestsLike] = [instance(PendingRequests)]
    write_queue: list[contracts.WriteQueueLike] = [instance(WriteQueue)]
    layers: list[contracts.LayersLike] = [instance(LayerPipeline)]
    fragmenter: list[contracts.FragmenterLike] = [instance(Fragmenter)]
    responder: list[contracts.ResponderLike] = [instance(Responder)]
    transport: list[contracts.TransportLike] = [instance(DirectServer), instance(DirectClient), instance(CompiledTLSTransport)]
    tls_transport: list[contracts.TLSTransportLike] = [instance(CompiledTLSTransport)]
    link_settings: list[contracts.LinkSettingsLike] = [instance(LinkSettings)]
    peer_factory: list[contracts.PeerFactoryLike] = [instance(PeerFactory)]
    link: list[contracts.LinkLike] = [instance(PeerLink)]
    fast_path: list[contracts.FastPathLike] = [instance(FastPath)]
    reply_budget: list[contracts.ReplyBudgetLike] = [instance(ReplyBudget)]
    command_handler: list[contracts.CommandHandlerLike] = [instance(CommandHandler)]
    command_runner: list[contracts.CommandRunnerLike] = [instance(_CommandRunner)]
    quorum_handler: list[contracts.QuorumHandlerLike] = [instance(WriteHandler)]
    replicate_handler: list[contracts.ReplicateHandlerLike] = [instance(ReplicateHandler)]
    change: list[contracts.ChangeLike] = [instance(Change)]
    changes: list[contracts.ChangesLike] = [instance(Changes)]
    traced_keys: list[contracts.TracedKeysLike] = [instance(TracedKeys)]
    send_window: list[contracts.SendWindowLike] = [instance(UnitFeed).window]
    feed: list[contracts.FeedLike] = [instance(UnitFeed)]
    inbound_stream: list[contracts.InboundStreamLike] = [instance(InboundStream)]
    replicator: list[contracts.ReplicatorLike] = [instance(RingReplicator)]
    peer_feed: list[contracts.PeerFeedLike] = [instance(PeerFeed)]
