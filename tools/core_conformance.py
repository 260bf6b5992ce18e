"""Lists the classes that implement each protocol of `hypercache.core.contracts`, so that mypy checks them.

There is nothing to run. The list is outside the package because the core may not import the layers that use it.
"""

from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from hypercache.changes.dispatcher import Changes
    from hypercache.changes.outbox import Change
    from hypercache.changes.position import StreamPosition
    from hypercache.changes.traced_keys import TracedKeys
    from hypercache.cluster.clients.pubsub import ClusterPubSub
    from hypercache.core import contracts
    from hypercache.net.layers.pipeline import LayerPipeline
    from hypercache.net.metrics import LinkMeters, Meter
    from hypercache.net.peers._kept_replies import KeptReplies
    from hypercache.net.peers._lanes import Lanes
    from hypercache.net.peers._reply_keeper import ReplyKeeper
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
    from hypercache.net.tls.transport import TLSTransport
    from hypercache.persistence.stores.fsync_guard import LogGuard
    from hypercache.persistence.stores.log import StoreLog
    from hypercache.proxy.forwarding import ProxyForwarding
    from hypercache.proxy.router import ProxyRouter, _ChangeToken
    from hypercache.raft_stores.gateway import _StoreLog
    from hypercache.replication.ring_view import RingView
    from hypercache.replication.stream._begun_requests import BegunRequests
    from hypercache.replication.stream.handler import ReplicateHandler
    from hypercache.replication.stream.inbound import InboundStream
    from hypercache.replication.stream.peer_feed import PeerFeed
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.replication.stream.request_writer import Sent
    from hypercache.replication.stream.unit_feed import UnitFeed
    from hypercache.replication.takeover.waiting_slots import WaitingSlots
    from hypercache.replication.wait import ReplicaAcks
    from hypercache.resp.acl.account import Account
    from hypercache.resp.acl.permissions import Grants, Permissions
    from hypercache.resp.client_writes import ClientWrites
    from hypercache.resp.commands.server.transactions import Transaction
    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.execution.blocking import WaitQueues
    from hypercache.resp.execution.engine import Engine
    from hypercache.resp.execution.long_running import ScriptScheduler
    from hypercache.resp.execution.refusing_log import RefusingLog
    from hypercache.resp.glob import Glob
    from hypercache.resp.lua.cache import Script, ScriptCache
    from hypercache.resp.lua.runner import Scripting, ScriptRun
    from hypercache.resp.metadata.allocations import Allocates
    from hypercache.resp.parser import RequestParser
    from hypercache.resp.pubsub.channels import Channels
    from hypercache.resp.pubsub.held_messages import HeldMessages
    from hypercache.resp.pubsub.remote import NoRemoteChannels
    from hypercache.resp.pubsub.tracking import Trackers, Tracking
    from hypercache.resp.session import Session
    from hypercache.resp.state._command_memory import CommandMemory
    from hypercache.resp.state.admission import CommandAdmission
    from hypercache.resp.state.cluster import ClusterServices
    from hypercache.resp.state.stats import ServerStats
    from hypercache.resp.stats.histogram import Durations
    from hypercache.resp.stats.slowlog_monitor import CommandMonitor
    from hypercache.resp.stats.tracing import Sampler
    from hypercache.resp.table import Blocks, Command
    from hypercache.resp.wait.service import WaitService
    from hypercache.routing.bundles import Bundles
    from hypercache.routing.command_handler import CommandHandler, _CommandRunner
    from hypercache.routing.forwarding import Forwarding
    from hypercache.routing.reply_budget import ReplyBudget
    from hypercache.routing.router import Router
    from hypercache.storage_tier.loading.read_through import OriginSource, _Freshness
    from hypercache.storage_tier.write_behind.back_pressure import BackPressure
    from hypercache.store.fill_leases import FillLeases
    from hypercache.store.keyspace import Keyspace
    from hypercache.store.missing_keys import MissingKeys
    from hypercache.store.operation_log import OperationLog
    from hypercache.store.store import Store
    from hypercache.store.tombstones import Tombstones
    from hypercache.values._versions import IndexVersion, ScoreVersion
    from hypercache.values.encoding_limits import Packing
    from hypercache.values.tags import Tagged
    from hypercache.waiters import Waiters
    from hypercache.wire.decoder import Decoder
    from hypercache.wire.events import Extended
    from hypercache.wire.extension import Extension
    from hypercache.wire.kinds import Count, Entries, Fixed, Length, Number
    from hypercache.wire.message import Message
    from hypercache.wire.messages import CommandReply
    from hypercache.wire.schema import Schema
    from hypercache.wire.seals import Sealer, Unsealer

    clock: list[contracts.ClockLike] = [cast("EpollReactor", ...)]
    packing: list[contracts.PackingLike] = [cast("Packing", ...)]
    version: list[contracts.VersionLike] = [cast("IndexVersion", ...)]
    score_version: list[contracts.ScoreVersionLike] = [cast("ScoreVersion", ...)]
    tombstones: list[contracts.TombstonesLike] = [cast("Tombstones", ...)]
    missing_keys: list[contracts.MissingKeysLike] = [cast("MissingKeys", ...)]
    fill_leases: list[contracts.FillLeasesLike] = [cast("FillLeases", ...)]
    tagged: list[contracts.TaggedLike] = [cast("Tagged", ...)]
    operation_log: list[contracts.OperationLogLike] = [cast("OperationLog", ...)]
    guard: list[contracts.GuardLike[Command]] = [cast("LogGuard", ...)]
    gated_log: list[contracts.GatedLogLike] = [cast("StoreLog", ...)]
    store_log: list[contracts.StoreLogLike[Command]] = [cast("_StoreLog", ...), cast("RefusingLog", ...)]
    pressure: list[contracts.PressureLike[Store, Command]] = [cast("BackPressure", ...)]
    freshness: list[contracts.FreshnessLike] = [cast("_Freshness", ...)]
    origin: list[contracts.OriginLike] = [cast("OriginSource", ...)]
    sampler: list[contracts.SamplerLike] = [cast("Sampler", ...)]
    node_router: list[contracts.NodeRouterLike] = [cast("Router", ...)]
    awaited_keys: list[contracts.AwaitedKeysLike] = [cast("WaitQueues", ...)]
    store: list[contracts.StoreLike[Store, Command]] = [cast("Store", ...)]
    keyspace: list[contracts.KeyspaceLike[Store]] = [cast("Keyspace", ...)]
    histogram: list[contracts.HistogramLike] = [cast("Durations", ...)]
    blocks: list[contracts.BlocksLike] = [cast("Blocks", ...)]
    allocates: list[contracts.AllocatesLike] = [cast("Allocates", ...)]
    command: list[contracts.CommandLike[Session]] = [cast("Command", ...)]
    grants: list[contracts.GrantsLike] = [cast("Grants", ...)]
    permissions: list[contracts.PermissionsLike] = [cast("Permissions", ...)]
    account: list[contracts.AccountLike] = [cast("Account", ...)]
    transaction: list[contracts.TransactionLike[Command]] = [cast("Transaction", ...)]
    stream_position: list[contracts.StreamPositionLike] = [cast("StreamPosition", ...)]
    client_writes: list[contracts.ClientWritesLike] = [cast("ClientWrites", ...)]
    waiters: list[contracts.WaitersLike] = [cast("Waiters", ...)]
    replica_acks: list[contracts.ReplicaAcksLike[StoreLike]] = [cast("ReplicaAcks", ...)]
    wait_service: list[contracts.WaitServiceLike[StoreLike]] = [cast("WaitService", ...)]
    cluster_services: list[contracts.ClusterServicesLike[StoreLike]] = [cast("ClusterServices", ...)]
    session: list[contracts.SessionLike[StoreLike]] = [cast("Session", ...)]
    parser: list[contracts.ParserLike] = [cast("RequestParser", ...)]
    engine: list[contracts.EngineLike[Command]] = [cast("Engine", ...)]
    wait_queues: list[contracts.WaitQueuesLike[Store]] = [cast("WaitQueues", ...)]
    server_stats: list[contracts.ServerStatsLike[Command]] = [cast("ServerStats", ...)]
    remote_channels: list[contracts.RemoteChannelsLike] = [cast("ClusterPubSub", ...), cast("NoRemoteChannels", ...)]
    tracking: list[contracts.TrackingLike] = [cast("Tracking", ...)]
    held_messages: list[contracts.HeldMessagesLike] = [cast("HeldMessages", ...)]
    globs: list[contracts.GlobLike] = [cast("Glob", ...)]
    channels: list[contracts.ChannelsLike[Session]] = [cast("Channels", ...)]
    trackers: list[contracts.TrackersLike] = [cast("Trackers", ...)]
    monitor: list[contracts.MonitorLike[Session]] = [cast("CommandMonitor", ...)]
    script: list[contracts.ScriptLike] = [cast("Script", ...)]
    script_run: list[contracts.ScriptRunLike] = [cast("ScriptRun", ...)]
    script_cache: list[contracts.ScriptCacheLike] = [cast("ScriptCache", ...)]
    scripting: list[contracts.ScriptingLike] = [cast("Scripting", ...)]
    scheduler: list[contracts.SchedulerLike[Session]] = [cast("ScriptScheduler", ...)]
    command_memory: list[contracts.CommandMemoryLike] = [cast("CommandMemory", ...)]
    admission: list[contracts.AdmissionLike] = [cast("CommandAdmission", ...)]
    server: list[contracts.ServerLike[Store, Session, Command]] = [cast("ServerContext", ...)]
    client_protocol: list[contracts.ClientProtocolLike] = [cast("ClientProtocol", ...)]
    ring: list[contracts.RingLike] = [cast("RingView", ...)]
    handover: list[contracts.HandoverLike] = [cast("WaitingSlots", ...), cast("_ChangeToken", ...)]
    router: list[contracts.RouterLike[Store, Session]] = [cast("Router", ...), cast("ProxyRouter", ...)]
    forwarding: list[contracts.ForwardingLike[Session]] = [cast("Forwarding", ...), cast("ProxyForwarding", ...)]
    bundles: list[contracts.BundlesLike[Session, Command, Message]] = [cast("Bundles", ...)]
    command_reply: list[contracts.CommandReplyLike] = [cast("CommandReply", ...)]
    message: list[contracts.MessageLike] = [cast("Message", ...)]
    field: list[contracts.FieldLike] = [cast("Number", ...), cast("Fixed", ...)]
    length_field: list[contracts.LengthFieldLike] = [cast("Length", ...), cast("Count", ...)]
    entries_field: list[contracts.EntriesFieldLike] = [cast("Entries", ...)]
    schema: list[contracts.SchemaLike] = [cast("Schema", ...)]
    decoder: list[contracts.DecoderLike] = [cast("Decoder", ...)]
    sealer: list[contracts.SealerLike] = [cast("Sealer", ...)]
    unsealer: list[contracts.UnsealerLike] = [cast("Unsealer", ...)]
    meter: list[contracts.MeterLike] = [cast("Meter", ...)]
    metrics: list[contracts.MetricsLike] = [cast("LinkMeters", ...)]
    handlers: list[contracts.HandlersLike] = [cast("HandlerRegistry", ...)]
    request_numbers: list[contracts.RequestNumbersLike] = [cast("RequestNumbers", ...)]
    request_batch: list[contracts.RequestBatchLike[Message]] = [cast("RequestBatch", ...)]
    pending_requests: list[contracts.PendingRequestsLike[Message]] = [cast("PendingRequests", ...)]
    write_queue: list[contracts.WriteQueueLike] = [cast("WriteQueue", ...)]
    extensions: list[contracts.ExtensionLike] = [cast("Extension", ...)]
    events: list[contracts.ExtendedLike] = [cast("Extended", ...)]
    layers: list[contracts.LayersLike] = [cast("LayerPipeline", ...)]
    fragmenter: list[contracts.FragmenterLike] = [cast("Fragmenter", ...)]
    lanes: list[contracts.LanesLike] = [cast("Lanes", ...)]
    responder: list[contracts.ResponderLike] = [cast("Responder", ...)]
    transport: list[contracts.TransportLike] = [
        cast("DirectServer", ...),
        cast("DirectClient", ...),
        cast("TLSTransport", ...),
    ]
    tls_transport: list[contracts.TLSTransportLike] = [cast("TLSTransport", ...)]
    link_settings: list[contracts.LinkSettingsLike] = [cast("LinkSettings", ...)]
    peer_factory: list[contracts.PeerFactoryLike] = [cast("PeerFactory", ...)]
    kept_replies: list[contracts.KeptRepliesLike] = [cast("KeptReplies", ...)]
    reply_keeper: list[contracts.ReplyKeeperLike] = [cast("ReplyKeeper", ...)]
    link: list[contracts.LinkLike[Message]] = [cast("PeerLink", ...)]
    fast_path: list[contracts.FastPathLike[Message]] = [cast("FastPath", ...)]
    reply_budget: list[contracts.ReplyBudgetLike] = [cast("ReplyBudget", ...)]
    begun_requests: list[contracts.BegunRequestsLike[PeerLink]] = [cast("BegunRequests", ...)]
    command_handler: list[contracts.CommandHandlerLike[PeerLink]] = [cast("CommandHandler", ...)]
    command_runner: list[contracts.CommandRunnerLike[PeerLink]] = [cast("_CommandRunner", ...)]
    replicate_handler: list[contracts.ReplicateHandlerLike[Store, PeerLink]] = [cast("ReplicateHandler", ...)]
    change: list[contracts.ChangeLike] = [cast("Change", ...)]
    changes: list[contracts.ChangesLike] = [cast("Changes", ...)]
    traced_keys: list[contracts.TracedKeysLike] = [cast("TracedKeys", ...)]
    send_window: list[contracts.SendWindowLike[Sent]] = [cast("UnitFeed", ...).window]
    sent_versions: list[contracts.SentVersionsLike] = [cast("UnitFeed", ...).writer.versions]
    request_writer: list[contracts.RequestWriterLike] = [cast("UnitFeed", ...).writer]
    feed: list[contracts.FeedLike[Sent]] = [cast("UnitFeed", ...)]
    inbound_stream: list[contracts.InboundStreamLike] = [cast("InboundStream", ...)]
    replicator: list[contracts.ReplicatorLike] = [cast("RingReplicator", ...)]
    peer_feed: list[contracts.PeerFeedLike[Message]] = [cast("PeerFeed", ...)]
