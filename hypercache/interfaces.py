"""The zope interfaces that plug-ins implement.

A method that returns a coroutine or a generator counts as having raised an exception, unless its interface allows that. So does a
Deferred in place of a result that is needed at once.

A plug-in is rejected if it does not provide ``IPlugin``, does not fully implement its interface, or has a name that is taken. Of
two plug-ins with one name, that of the module whose name sorts first wins. A plug-in cannot replace a built-in.
A module in ``plugins.disabled`` is not imported.
"""

from zope.interface import Attribute, Interface


class IMessageHandler(Interface):
    """Handles one type of message of the cluster protocol."""

    message_type = Attribute("the ``TYPE`` of the messages that it handles, or their full name.")
    requires_auth = Attribute("bool: whether the sender must have authenticated.")

    def handle(context, message):  # noqa: N805 - an interface's methods have no self
        """Handle one message.

        Args:
            context: a `hypercache.PeerContext` with the sender and the frame's extension.
            message: the decoded message.

        Returns:
            The response, a Deferred that fires with it, or None for a one-way message. The method may also be ``async``.

        Raises:
            HandlerError: the peer gets this error. Any other exception is logged, and the peer gets an InternalError.
        """


class IMessageHandlerFactory(Interface):
    """Plug-in that adds message types and their handlers to a node.

    It is rejected if its messages reuse a full name, if `handlers` raises an exception, or if a handler's ``requires_auth`` is
    None.
    """

    name = Attribute("str: the plug-in's name.")
    messages = Attribute("tuple of `hypercache.wire.Message` classes: added to the schema.")

    def handlers(services):  # noqa: N805
        """Return the `IMessageHandler`s for one node.

        Args:
            services: a `hypercache.Services` with the parts of the node that handlers may use.
        """


class IPluginClass(Interface):
    """A subclass of `hypercache.Plugin`, which provides this interface as a class. Each node creates one instance."""

    name = Attribute("str: the plug-in's name.")
    messages = Attribute("sequence of `hypercache.wire.Message` classes: added to the schema.")
    Settings = Attribute("a `msgspec.Struct` class: the settings under ``[plugins.NAME]``.")


class IRESPCommand(Interface):
    """A command for Redis clients. `hypercache.resp.table.Command` provides this interface.

    An exception in the function, or in a function of its declaration, is logged and gives the client an error.

    A call on ``session.store`` with an invalid argument raises CommandError and changes nothing. Invalid are a deadline outside of
    0 to 2^63 - 1, an empty blob or collection, elements that are not bytes, and a value above 512 MiB. In a store with the option
    TTL, ``put`` and ``replace`` apply that TTL if the key would otherwise have none.

    These writes are refused, because the reply would not wait for them:

    - In a ``raft`` store, a write by a message handler or by a command without the flag ``write``.
    - With ``persistence.fsync = "always"`` or a storage tier, a write by a command without the flag ``write``.

    In a ``raft`` store, the command runs on the node that has received it, on copies of its keys, and may also use keys that it
    does not declare. The other members store the same bytes, even if they lack the plug-in or have another version of it.
    """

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

    Its client gets all replies in order. To wait for data in a key, use `hypercache.resp.blocking.until_changed` instead, which
    survives slot moves.
    """

    timeout = Attribute("float: the seconds after which it is cancelled.")

    def function(session, arguments):  # noqa: N805
        """Return a generator that returns the encoded reply, or raises CommandError.

        It may yield None, a function to run in a thread, or a Deferred. It gets their result, or their exception is raised in it.
        A timeout or an aborted connection cancels the Deferred and closes the generator. A thread runs to its end, and writes that
        were called may still take effect.

        In a transaction or a script it runs to completion, and yielded functions block the node. A Deferred without a result is
        cancelled, and raises CommandError. A ``cluster_wide`` write is not allowed there. ``call`` can then use only the command's
        declared keys if the store is sharded, or has a loader or a storage tier.
        """


class IScatterGatherCommand(IAsyncCommand):
    """A command without keys that queries all slots of a store. `hypercache.resp.shares.gather_command` declares one.

    A ``raft`` store is read linearizably, but the result is not a snapshot. The error of a
    share query, even ``-TRYAGAIN``, reaches the client without a retry. So does the error of a node that lacks the plug-in.

    In a transaction or a script, the command runs to completion on a single node or an unsharded store, and is refused if other
    nodes serve slots. On a ``raft`` store, MULTI refuses it.
    """

    def function(session, arguments):  # noqa: N805
        """Return the first `hypercache.resp.shares.Shares`, or a reply. This runs on the client's node, which may be a proxy.

        With ``cluster_wide``, a proxy forwards the command to a cache node instead.

        The primaries run its `hypercache.resp.shares.share_query`, so that each slot is answered exactly once. Its ``join`` gets
        all replies, and returns the reply or the next ``Shares``. If one primary fails, the client gets that error.

        This function and ``join`` may be generators, as for `IAsyncCommand`. With ``same_assignment``, both run again if slots
        move.
        """


class IAuthProvider(Interface):
    """Authenticates this node to its peers, and its peers to this node. A node has one provider.

    After the Hello messages, each node asks its provider for an `IAuthentication`. If that has keys, all later traffic is signed.
    The handshake waits for a Deferred until its timeout, and an exception closes the link.

    A node does not start if ``required`` or ``proves`` is None, or if `key_id` or the factory's ``provider`` is ``async``.
    """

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
    """The authentication state of one link, as returned by an `IAuthProvider`.

    An accepted peer may join the cluster, and read and change all data. To limit a peer to the messages of plug-ins, give the
    object the attribute ``is_program = True``. A peer with a program's certificate is limited in any case.
    """

    proof = Attribute("bytes: this side's proof, 32 bytes; empty if none is exchanged.")
    keys = Attribute("None, or a tuple of bytes: (signing key, verification key).")
    expires = Attribute(
        "float: Unix seconds at which the link must end; infinity for never. Shortly before, the dialer replaces it if key_id() "
        "has changed by then. It is read while the link is open, so an earlier time revokes the link."
    )

    def verify(proof):  # noqa: N805
        """Return whether the peer's 32-byte proof is valid. The comparison must take constant time.

        Only True accepts the peer. The method may also return a Deferred, or be ``async``.
        """


class IFrameLayerFactory(Interface):
    """Plug-in that adds a frame layer to links. Signing, compression and rate limiting are built this way.

    The plug-in is rejected if its capability bit is reserved or taken. An exception in a layer closes its link.
    """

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
        """Return the score of a `hypercache.store.Candidate`. The candidate with the highest score in a sample is evicted.

        After an exception, the key is scored by its idle time.
        """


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

    Every method returns a Deferred. It fails with a BackendError, whose ``retryable`` says whether a retry may succeed. A record
    that the backend cannot write does not block the others.

    A value that is not a string is an `Encoded` of `hypercache.store.types`, and must be returned as one. A storage node checks
    this at start-up, and does not start if the check fails.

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
    """Resolves a conflict between two concurrent writes of a key (docs/internals/replication.md, "Conflicts").

    Ideally the merge is commutative, associative and idempotent, like a set union.
    """

    name = Attribute("str: the name used when creating a store: a letter, then letters, digits and any of ``_ . : -``.")

    def resolve(store, key, earlier, later):  # noqa: N805
        """Return the version to keep.

        The key's primary calls this. After a failure, several replicas may call it with the same arguments. The result must
        therefore depend only on those. If replicas disagree anyway, one of their results wins everywhere.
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

        It is called once the store is loaded. After an exception, ``state_of`` gives clients an error, but writes are not affected.

        Args:
            store: a `hypercache.store_plugins.StoreView`, through which the plug-in reads keys and subscribes to their changes.
        """


class IKeyObserver(Interface):
    """Follows the keys of a store that have certain prefixes (`hypercache.store_plugins.StoreView.subscribe`).

    Both methods run between commands, on the primary and on each replica. Every change is reported: by a command, replication,
    expiry of a key or a hash field, a new TTL, eviction, or a slot that moves. The observer never sees a part of a transaction or
    an uncommitted write to a ``raft`` store, unless a command of that transaction calls ``catch_up``.

    An exception causes a `reset`. The keys are then reported after a delay of 0.1 s, which doubles up to 60 s, and ``catch_up``
    fails meanwhile. Writers are not throttled for an observer that has raised an exception, or that spends more than 10 s in one
    call of `keys_changed`.
    """

    def keys_changed(keys):  # noqa: N805
        """Process keys that may have been written, deleted or have expired. Read their current values from the store.

        For long work, it may be a generator with a bare ``yield`` between its steps. Clients are served meanwhile, and keys that
        they change are reported again after it has ended. A reset or a cancellation closes it, and ``catch_up`` waits for its end.

        Args:
            keys: a list of bytes. Several changes of one key are reported once.
        """

    def reset():
        """Forget all keys. `keys_changed` then receives every existing key again, in steps.

        This is called after a flush, SWAPDB or a full resynchronization of a ``raft`` store, and if 128 MiB of key names are
        waiting.
        """


class IClusterMetadata(Interface):
    """Small named entries that all cache nodes share (`hypercache.store_plugins.StoreView.metadata`).

    Each plug-in has its own entries in each store. They survive restarts and disaster recovery, even without persistence. They are
    in backups, but not in an exported RDB file. On SWAPDB they stay with the database number. Dropping the store deletes them. So
    does a flush, which then needs a majority, unless the plug-in's factory has ``metadata_survives_flush = True``.

    A node that lacks the plug-in can join. It keeps the entries and logs a warning. Operators can list and delete entries with
    HYPERCACHE.METADATA.

    A name has at most 1 KiB and a value 256 KiB. A plug-in has at most 1,024 entries per store. All entries of a cluster have at
    most 32 MiB, counting 1 KiB extra for each.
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
            cancellation, the change may still happen, so a retry can return False with the caller's own value in the entry.
        """


class IMetadataObserver(Interface):
    """The state of a store plug-in that follows its cluster metadata (`hypercache.store_plugins.StoreView.metadata`)."""

    def metadata_changed(entries):  # noqa: N805
        """Process the current entries. This is called after `IStorePluginFactory.attach` if there are any, and after each change.

        Intermediate values may be skipped. Expect values that another version of the plug-in has written. After an exception the
        entry stays, and ``state_of`` calls this method again and gives clients an error until it succeeds.

        Args:
            entries: a mapping from each name (bytes) to its value (bytes).
        """


class IMemoryReporter(Interface):
    """The state of a store plug-in whose memory counts towards ``maxmemory``.

    It also counts towards the store's own limit, and ``INFO memory`` reports the sum as ``used_memory_plugins``. A replicated write
    is indexed even if memory is full, and without an eviction policy a replica never refuses it because of an index. The scan of
    existing keys pauses while eviction is behind.
    """

    def used_bytes():
        """Return the approximate size of the state.

        This is called after each batch of changes and at least once per second, so keep a running total.
        """


class IModuleDeclaration(Interface):
    """Plug-in that adds an entry to MODULE LIST, HELLO and INFO. Clients look there for the features of Redis modules."""

    name = Attribute("str: the module's name, of letters, digits and any of ``_.-``.")
    version = Attribute("int: its version, as ``major * 10000 + minor * 100 + patch``.")


class IRDBConverter(Interface):
    """Plug-in that converts between its own values and those of a Redis module, for DUMP, RESTORE, import, export and compare.

    In the RDB format, a module's value is a sequence of *items*: bytes, floats and unsigned 64-bit integers.

    The nodes convert during an import. ``hypercache export`` and ``compare`` need the plug-in where they run. Backups use
    HyperCache's own format and need no converter.
    """

    name = Attribute("str: the name of the module's data type, which has 9 letters, digits, ``-`` or ``_``.")
    type_name = Attribute("str: the reply to TYPE for the plug-in's own values.")

    def from_rdb(encoding, items):  # noqa: N805
        """Return a blob or a value of a registered type. Raise ValueError, with a reason for the user, if that is impossible.

        The reason appears in the reply to RESTORE and in the report of an import.

        Args:
            encoding: the module's encoding version.
            items: a list of the items.
        """

    def to_rdb(value):  # noqa: N805
        """Return the encoding version (0 to 1023) and the items of a value, which must not be modified.

        Floats are written as doubles. After an exception, DUMP uses HyperCache's own format, and an export fails.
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
