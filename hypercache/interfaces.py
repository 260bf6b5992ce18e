"""The zope interfaces that plug-ins implement."""

from __future__ import annotations

from zope.interface import Attribute, Interface


class IMessageHandler(Interface):
    """Handles one type of message of the cluster protocol."""

    message_type = Attribute("int: the message type that it handles.")
    requires_auth = Attribute("bool: whether the sender must have authenticated.")

    def handle(context, message):  # noqa: N805 - an interface's methods have no self
        """Handle one message.

        Args:
            context: a `hypercache.net.peers.factory.PeerContext` with the sender and the frame's extension.
            message: the decoded message.

        Returns:
            The response, a Deferred that fires with it, or None for a one-way message. The method may also be ``async``. An
            exception is sent to the peer as error 0x0007, without its cause.
        """


class IMessageHandlerFactory(Interface):
    """Plug-in that adds message types and their handlers to a node."""

    name = Attribute("str: the plug-in's name.")
    messages = Attribute("tuple of `hypercache.wire.Message` classes: added to the schema; types 0x80 to 0xEF.")

    def handlers(services):  # noqa: N805
        """Return the `IMessageHandler`s for one node.

        Args:
            services: a `hypercache.net.services.Services` with the parts of the node that handlers may use.
        """


class IPluginClass(Interface):
    """A subclass of `hypercache.Plugin`, which provides this interface as a class. Each node creates one instance."""

    name = Attribute("str: the plug-in's name.")
    messages = Attribute("sequence of `hypercache.wire.Message` classes: added to the schema; types 0x80 to 0xEF.")
    Settings = Attribute("a `msgspec.Struct` class: the settings under ``[plugins.NAME]``.")


class IRESPCommand(Interface):
    """A command for Redis clients. `hypercache.resp.table.Command` provides this interface."""

    name = Attribute("str: in lower case; a name with a dot, such as ``echo.reverse``, cannot collide with a Redis command.")
    arity = Attribute("int: the number of arguments, including the name; negative for a minimum.")
    flags = Attribute("frozenset of str: Redis' names: readonly, write, denyoom, fast …")
    keys = Attribute("tuple of three int: first key, last key, step; zeros for none.")
    group = Attribute("str: the family, as COMMAND DOCS names it.")
    since = Attribute("str: the version that introduced it.")
    summary = Attribute("str: one line.")

    def function(session, arguments):  # noqa: N805
        """Run the command.

        Args:
            session: the connection's `hypercache.resp.Session`; ``session.store`` is the selected store.
            arguments: list of bytes, the name first.

        Returns:
            The encoded reply (`hypercache.resp.replies`). For anything else, the client gets an error that names the command.

        Raises:
            CommandError: it carries the error line.
        """


class IAsyncCommand(IRESPCommand):
    """A command that may take long or wait. `hypercache.resp.table.command` declares one for a generator function.

    It runs at the primary of its keys; without keys on the client's node, or with ``cluster_wide`` on a cache node. It reads
    ``session.store`` and writes only through `hypercache.resp.shares.call`. Other commands run whenever it yields.
    """

    timeout = Attribute("float: the seconds after which it is cancelled.")

    def function(session, arguments):  # noqa: N805
        """Return a generator that returns the encoded reply, or raises CommandError.

        It may yield None, a function to run in a thread, or a Deferred. It gets their result, or their exception is raised in it.
        A timeout or a disconnect cancels the Deferred and closes the generator.

        In a transaction or a script it runs to completion. A Deferred without a result is cancelled, and raises CommandError.
        """


class IScatterGatherCommand(IAsyncCommand):
    """A command without keys that queries all slots of a store. `hypercache.resp.shares.gather_command` declares one."""

    def function(session, arguments):  # noqa: N805
        """Return the first `hypercache.resp.shares.Shares`, or a reply. This runs on the client's node, which may be a proxy.

        With ``cluster_wide``, a proxy forwards the command to a cache node instead.

        The primaries run its `hypercache.resp.shares.share_query`, so that each slot is answered exactly once. Its ``join`` gets
        all replies, and returns the reply or the next ``Shares``. If one primary fails, the client gets that error.

        This function and ``join`` may be generators, as for `IAsyncCommand`. With ``same_assignment``, both run again if slots
        move.
        """


class IAuthProvider(Interface):
    """Authenticates this node to its peers, and its peers to this node. A node has one provider."""

    name = Attribute("str: the name in the configuration (security.auth).")
    required = Attribute("bool: whether a peer must authenticate; base peers are accepted only if this is False.")
    proves = Attribute("bool: whether AuthProof and AuthResult are exchanged; if not, Hello and the certificate decide.")

    def key_id():
        """Return the id of the current key, for Hello; an empty string if the provider uses no keys."""

    def authenticate(handshake):  # noqa: N805
        """Check both Hello messages, and prepare the proofs for one link.

        Args:
            handshake: a `hypercache.net.auth.handshake.Handshake`.

        Returns:
            An `IAuthentication`, or a Deferred that fires with it. The method may also be ``async``.

        Raises:
            AuthenticationError: the peer is rejected. The text goes to the log; the peer receives only the code 0x0005.
        """


class IAuthProviderFactory(Interface):
    """Plug-in that adds an auth provider."""

    name = Attribute("str: the name in the configuration (security.auth).")

    def provider(settings, node_id, wall):  # noqa: N805
        """Return the `IAuthProvider` for one node.

        Args:
            settings: the node's `hypercache.config.Settings`.
            node_id: the node's id.
            wall: returns the Unix time in seconds.

        Raises:
            ConfigurationError: the settings are incomplete. The text says what to do.
        """


class IAuthentication(Interface):
    """The authentication state of one link, as returned by an `IAuthProvider`."""

    proof = Attribute("bytes: this side's proof, 32 bytes; empty if none is exchanged.")
    keys = Attribute("None, or a tuple of bytes: (signing key, verification key).")
    expires = Attribute(
        "float: Unix seconds at which the link must end; infinity for never. Shortly before, the dialer replaces it if key_id() "
        "has changed by then."
    )

    def verify(proof):  # noqa: N805
        """Return whether the peer's 32-byte proof is valid. The comparison must take constant time.

        Only True accepts the peer. The method may also return a Deferred, or be ``async``.
        """


class IFrameLayerFactory(Interface):
    """Plug-in that adds a frame layer to links. Signing, compression and rate limiting are built this way."""

    name = Attribute("str: the layer's name.")
    order = Attribute("int: its position; the lowest is next to the socket. Signing 10, compression 20, rate limiting 90.")
    capability = Attribute("int: the Hello bit that both sides must set; 0 if the peer needs no such layer.")
    base_peers = Attribute(
        "bool: whether it also applies to base peers. It sees their frames after the first read; responses to a "
        "base peer are version 0x01, and pass no layer."
    )

    def layer(link):  # noqa: N805
        """Return the `IFrameLayer` for a link, or None if the link needs none.

        Args:
            link: a `hypercache.net.layers.stack.LinkView` with the properties and operations of the link that layers may use.
        """


class IFrameLayer(Interface):
    """A layer on one link. It processes frames in both directions; a frame is a tuple (message type, payload).

    On an extended link the payload is the extension and the body (wire-protocol.md, section 3). From a base peer it is only the
    body.
    """

    above = Attribute("The next layer away from the socket; set before the first frame.")
    below = Attribute("The next layer towards the socket; set before the first frame.")

    def send(frames):  # noqa: N805
        """Process the frames of one write, in order, and pass the result to ``below.send``."""

    def receive(frames):  # noqa: N805
        """Process the frames of one read, in order, and pass the result to ``above.receive``.

        Raises:
            WireError: the link must close. The frames before the invalid one have been passed on.
        """

    def close():
        """Cancel any timers: the link has closed."""


class IEvictionPolicy(Interface):
    """Chooses the key to evict when memory is full. `hypercache.store.eviction` has the built-in policies."""

    name = Attribute("str: the name in the configuration.")
    evicts = Attribute("bool: False for a policy under which writes are refused instead.")
    volatile_only = Attribute("bool: whether only keys with a TTL are evicted.")
    counts_uses = Attribute("bool: whether the store must keep use counters.")

    def score(candidate):  # noqa: N805
        """Return the score of a `hypercache.store.Candidate`. The candidate with the highest score in a sample is evicted."""


class IStorageBackendFactory(Interface):
    """Plug-in that adds a backend to the storage tier."""

    name = Attribute("str: the name in the configuration (storage.backend).")

    def backend(settings, reactor):  # noqa: N805
        """Return the `IStorageBackend` for one storage node, not yet opened.

        Args:
            settings: the node's `hypercache.config.Settings`.
            reactor: the node's reactor.

        Raises:
            ConfigurationError: the settings are incomplete. The text says what to do.
        """


class IStorageBackend(Interface):
    """Durable storage behind the cache nodes. `hypercache.storage_tier` has the backends ``lmdb``, ``redis`` and ``postgres``.

    A record is a `hypercache.storage_tier.StoredRecord`. For each key the record with the latest stamp wins, regardless of the
    order and number of writes. A deletion is a record without a value (a tombstone), and is kept until it is collected.

    Every method returns a Deferred. It fails with a BackendError, whose ``retryable`` says whether a retry may succeed.

    A value that is not a string is an `Encoded` of `hypercache.store.types`, and must be returned as one. A storage node checks
    this at start-up; if the check fails, the cluster accepts only strings.

    Several storage nodes may share one server. Each then reads the writes of the others.
    """

    name = Attribute("str: the backend's name.")

    def open():
        """Connect, and create any missing files or tables. Fires with None. It is the first method called."""

    def close():
        """Finish pending operations, then release files and connections. Fires with None. It is the last method called."""

    def write(records):  # noqa: N805
        """Write records. Fires with None once they are as durable as the backend can make them.

        Each record is written atomically. After a failure, any subset may have been written.

        Args:
            records: a sequence of StoredRecords.
        """

    def read(store, keys):  # noqa: N805
        """Look up keys. Fires with a list that has a StoredRecord or None for each key.

        Tombstones and expired records are returned; the caller filters them. Records at or below the store's floor are not.

        Args:
            store: the store's name.
            keys: a sequence of bytes.
        """

    def scan(store, places, count):  # noqa: N805
        """Scan several slots. Fires with a list that has a tuple (next cursor, list of StoredRecords) for each item of ``places``.

        A record or tombstone that exists from the first call to the last is returned at least once. Most slots are small, and all
        16384 are scanned eventually, so a backend should serve all items in one round trip.

        Args:
            store: the store's name.
            places: a sequence of tuples (slot, cursor), with each slot (0 to 16383) at most once. The cursor is empty at first, and
                then the one that the previous call returned. An empty returned cursor ends the slot.
            count: the approximate number of records per slot.
        """

    def set_floor(store, stamp):  # noqa: N805
        """Delete all records of a store at or below a stamp. A floor below the current one has no effect. Fires with None.

        Args:
            store: the store's name.
            stamp: an int, ``hlc << 64 | origin``.
        """

    def floors():
        """Fire with a dict from store name to floor."""

    def collect(before_ms, count):  # noqa: N805
        """Remove a limited amount of garbage. Fires with the number of records removed or examined; 0 at the end of a pass.

        Garbage is tombstones stamped before ``before_ms``, records that expired before it, and records at or below a floor.

        Args:
            before_ms: Unix milliseconds.
            count: the approximate limit.
        """

    def health():
        """Fire with a dict of strings and numbers for operators; fail if the backend is unhealthy.

        Include ``records`` if counting is cheap. A ``warning`` entry says that records may be lost and how to prevent it; it is
        logged.
        """


class ILoaderFactory(Interface):
    """Plug-in that adds a loader, which fetches missing keys from their origin (read-through)."""

    name = Attribute("str: the name in the configuration (loading.loader).")

    def loader(settings, reactor):  # noqa: N805
        """Return the `ILoader` for one node.

        Args:
            settings: the node's `hypercache.config.Settings`.
            reactor: the node's reactor.

        Raises:
            ConfigurationError: the settings are incomplete. The text says what to do.
        """


class ILoader(Interface):
    """Fetches single keys from an origin."""

    def load(store, key):  # noqa: N805
        """Return the value of a key, or a Deferred that fires with it.

        Only the primary of the key's slot calls this, and at most once at a time per key. A call that exceeds ``loading.timeout``
        is cancelled. An exception is logged, and the client gets ``-LOADERR``.

        Args:
            store: the store's name.
            key: bytes.

        Returns:
            Bytes; None if the origin has no such key; or a `hypercache.storage_tier.loading.read_through.Loaded` with the value and
            its time to live.
        """

    def close():
        """Release connections: the node is stopping."""


class IClientAuthenticatorFactory(Interface):
    """Plug-in that adds a way for Redis clients to log in, such as tokens or a directory."""

    name = Attribute("str: the name in the configuration (resp.authenticators).")

    def authenticator(settings, reactor):  # noqa: N805
        """Return the `IClientAuthenticator` for one node, proxy or worker. The reactor may not run yet.

        Args:
            settings: the process's `hypercache.config.Settings`.
            reactor: its reactor.

        Raises:
            ConfigurationError: the settings are incomplete. The text says what to do.
        """


class IClientAuthenticator(Interface):
    """Checks the credentials of AUTH and HELLO that match no local password."""

    def authenticate(credentials):  # noqa: N805
        """Return the result, or a Deferred that fires with it. The method may also be ``async``. It must not block.

        At most 256 calls are in progress. One that takes 5 s is cancelled. Then, and after an unexpected exception, the next
        authenticator is tried.

        Args:
            credentials: a `hypercache.access.Credentials`.

        Returns:
            A `hypercache.access.Login`, or None to leave the credentials to the next authenticator.

        Raises:
            AuthenticationError: the login is refused, and no other authenticator is tried. The text is logged, so it must not
                contain the password. The client gets only ``-WRONGPASS``.
        """

    def close():
        """Release connections: the process is stopping."""


class IAuditObserver(Interface):
    """Plug-in that receives the events of the audit log, with or without ``audit.file``."""

    name = Attribute("str: the plug-in's name.")

    def on_event(event):  # noqa: N805
        """Handle a `hypercache.access.AuditEvent` of this process. It must not block. An exception is logged.

        No event is dropped, so a client can cause any number of calls.
        """


class IConflictResolver(Interface):
    """Resolves a conflict between two concurrent writes of a key (docs/internals/replication.md, "Conflicts")."""

    name = Attribute("str: the name used when creating a store: a letter, then letters, digits and any of ``_ . : -``.")

    def resolve(store, key, earlier, later):  # noqa: N805
        """Return the version to keep.

        Each replica calls this independently, with the same arguments in the same order. The result must therefore depend only on
        the arguments, not on a clock, randomness or local state. If replicas disagree anyway, one of their results wins everywhere.
        The call runs in the reactor thread and must not block.

        Args:
            store: the store's name.
            key: bytes.
            earlier: the `hypercache.changes.version_vectors.Version` with the earlier stamp.
            later: the version with the later stamp.

        Returns:
            One of the two, or a new `Version`, such as ``Version(b"value")``, of which the value and the deadline are used. If the
            resolver raises or returns anything else, the later version wins and the error is logged.
        """


class IStorePluginFactory(Interface):
    """Plug-in that keeps state for each store, such as an index of its keys."""

    name = Attribute("str: the plug-in's name.")

    def attach(store):  # noqa: N805
        """Return the plug-in's state for one store on one node. Commands get it from `hypercache.store_plugins.state_of`.

        The state may be any object. It may provide `IMetadataObserver` and `IMemoryReporter`.

        Args:
            store: a `hypercache.store_plugins.StoreView`, through which the plug-in reads keys and subscribes to their changes.
        """


class IKeyObserver(Interface):
    """Follows the keys of a store that have certain prefixes (`hypercache.store_plugins.StoreView.subscribe`).

    Both methods run between commands, on the primary and on each replica. An exception causes a `reset`.
    """

    def keys_changed(keys):  # noqa: N805
        """Process keys that may have been written, deleted or have expired. Read their current values from the store.

        For long work, it may be a generator with a bare ``yield`` between its steps. Clients are served meanwhile, and keys that
        they change are reported again after it has ended. A reset or a cancellation closes it.

        Args:
            keys: a list of bytes. Several changes of one key are reported once.
        """

    def reset():
        """Forget all keys. `keys_changed` then receives every existing key again, in steps."""


class IClusterMetadata(Interface):
    """Small named entries that all cache nodes share (`hypercache.store_plugins.StoreView.metadata`).

    They survive restarts and are in backups. Dropping the store deletes them. So does a flush, unless the plug-in's factory has
    ``metadata_survives_flush = True``.
    """

    entries = Attribute("Mapping[bytes, bytes]: a read-only snapshot of this node's entries, sorted by name.")

    def compare_and_set(name, expected, value):  # noqa: N805
        """Change an entry if it has the expected value.

        Args:
            name: the entry's name, as bytes like the values.
            expected: the current value, or None if the entry must not exist.
            value: the new value, or None to delete the entry.

        Returns:
            A Deferred of True once every serving node has called `IMetadataObserver.metadata_changed`, or of
            False if the entry differs; `entries` is then up to date. It fails with CommandError without a majority, past a limit,
            for a read-only store, and, except in a deletion, while a cache node lacks the plug-in. After the error ``UNKNOWN`` or a
            cancellation, the change may still happen.
        """


class IMetadataObserver(Interface):
    """The state of a store plug-in that follows its cluster metadata (`hypercache.store_plugins.StoreView.metadata`)."""

    def metadata_changed(entries):  # noqa: N805
        """Process the current entries. This is called after `IStorePluginFactory.attach` if there are any, and after each change.

        Args:
            entries: a mapping from each name (bytes) to its value (bytes).
        """


class IMemoryReporter(Interface):
    """The state of a store plug-in whose memory counts towards ``maxmemory``."""

    def used_bytes():
        """Return the approximate size of the state. This is called after each batch of changes, so keep a running total."""


class IModuleDeclaration(Interface):
    """Plug-in that adds an entry to MODULE LIST, HELLO and INFO. Clients look there for the features of Redis modules."""

    name = Attribute("str: the module's name, of letters, digits and any of ``_.-``.")
    version = Attribute("int: its version, as ``major * 10000 + minor * 100 + patch``.")


class IRDBConverter(Interface):
    """Plug-in that converts between its own values and those of a Redis module, for DUMP, RESTORE, import, export and compare.

    In the RDB format, a module's value is a sequence of *items*: bytes, floats and unsigned 64-bit integers.
    """

    name = Attribute("str: the name of the module's data type, which has 9 letters, digits, ``-`` or ``_``.")
    type_name = Attribute("str: the reply to TYPE for the plug-in's own values.")

    def from_rdb(encoding, items):  # noqa: N805
        """Return a blob or a value of a registered type. Raise ValueError, with a reason for the user, if that is impossible.

        Args:
            encoding: the module's encoding version.
            items: a list of the items.
        """

    def to_rdb(value):  # noqa: N805
        """Return the encoding version (0 to 1023) and the items of a value, which must not be modified.

        Floats are written as doubles. After an exception, DUMP uses HyperCache's own format, and an export omits the key.
        """


class IReplicator(Interface):
    """Keeps the members of a cluster in sync."""

    def link_up(link):  # noqa: N805
        """Start replicating to a member: first the changes that it missed, then every new one.

        Args:
            link: its `hypercache.net.peers.protocol.PeerLink`. ``greeting`` is the peer's Hello, or None for a base peer.
        """

    def link_down(link):  # noqa: N805
        """Stop replicating over a link that was lost."""

    def link_moved(old, new):  # noqa: N805
        """Switch to a new link to the same member. The member has not restarted, and has missed nothing."""

    def poke():
        """Schedule sending: a store may have changed."""

    def flush():
        """Return a Deferred that fires when every reachable member has acknowledged all changes so far."""
