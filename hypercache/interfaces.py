"""The zope interfaces that plug-ins implement."""

from __future__ import annotations

from zope.interface import Attribute, Interface


class IMessageHandler(Interface):
    """Handles one type of message of the cluster protocol."""

    message_type = Attribute("int: the type byte that this handler takes.")
    requires_auth = Attribute("bool: whether the sender must have authenticated.")

    def handle(context, message):  # noqa: N805 - an interface's methods have no self
        """Handle one message.

        Args:
            context: a `hypercache.net.peers.factory.PeerContext`: who sent it, and what came with it.
            message: the decoded message.

        Returns:
            The answer, a Deferred that fires with it, or None for no answer; the method may also be ``async``. What is raised
            becomes an error 0x0007 that tells the peer nothing of its cause.
        """


class IMessageHandlerFactory(Interface):
    """What a plug-in module exposes to add message types and their handlers to a node."""

    name = Attribute("str: the plug-in's name.")
    messages = Attribute("tuple of `hypercache.wire.Message` classes: what is added to the schema; types 0x80 to 0xEF.")

    def handlers(services):  # noqa: N805
        """Return the `IMessageHandler`s of one node.

        Args:
            services: a `hypercache.net.services.Services`: what handlers may use of the node.
        """


class IRESPCommand(Interface):
    """A command for Redis clients; `hypercache.resp.table.Command` is one."""

    name = Attribute("str: in lower case; a name with a dot, such as ``echo.reverse``, cannot meet one of Redis'.")
    arity = Attribute("int: how many arguments, the name included; negative: at least that many.")
    flags = Attribute("frozenset of str: Redis' names: readonly, write, denyoom, fast …")
    keys = Attribute("tuple of three int: first key, last key, step; zeros for none.")
    group = Attribute("str: the family, as COMMAND DOCS names it.")
    since = Attribute("str: the version that brought it.")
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


class IAuthProvider(Interface):
    """Proves to peers who this node is, and judges whether they are who they say; one a node."""

    name = Attribute("str: the name in the configuration (security.auth).")
    required = Attribute("bool: whether a peer must authenticate; base peers are let in only where it need not.")
    proves = Attribute("bool: whether AuthProof and AuthResult are exchanged; without, Hello and the certificate decide alone.")

    def key_id():
        """Return the id of the key to use now, for Hello; empty where there are no keys."""

    def authenticate(handshake):  # noqa: N805
        """Judge both Hellos, and prepare the proofs of one link.

        Args:
            handshake: a `hypercache.net.auth.handshake.Handshake`.

        Returns:
            An `IAuthentication`.

        Raises:
            AuthenticationError: the peer cannot be who it says. The text is for the log; the peer hears 0x0005 and nothing more.
        """


class IAuthProviderFactory(Interface):
    """What a plug-in module exposes to add an auth provider."""

    name = Attribute("str: the name in the configuration (security.auth).")

    def provider(settings, node_id, wall):  # noqa: N805
        """Return the `IAuthProvider` of one node.

        Args:
            settings: the node's `hypercache.config.Settings`.
            node_id: its id.
            wall: returns Unix seconds.

        Raises:
            ConfigurationError: the settings do not suffice; the text says what to do.
        """


class IAuthentication(Interface):
    """What an `IAuthProvider` made of one link."""

    proof = Attribute("bytes: this side's proof, 32 bytes; empty where none is exchanged.")
    keys = Attribute("None, or a tuple (bytes to sign what is sent with, bytes to verify what is received with).")
    expires = Attribute(
        "float: Unix seconds at which the link must end; infinity for never. Shortly before, who dialled replaces it if key_id() "
        "has changed by then."
    )

    def verify(proof):  # noqa: N805
        """Say, in constant time, whether the peer's 32-byte proof is right."""


class IFrameLayerFactory(Interface):
    """Makes the frame layer of each link: signing, compression and rate limiting are made by such factories."""

    name = Attribute("str: the layer's name.")
    order = Attribute("int: its place; the lowest is next to the socket. Signing 10, compression 20, rate limiting 90.")
    capability = Attribute("int: the bit of Hello that both sides must have; 0 where the peer need not know of it.")
    base_peers = Attribute(
        "bool: whether links of base peers have it too. There it sees what is received after the peer's first read; answers to a "
        "base peer are version 0x01, and pass no layer."
    )

    def layer(link):  # noqa: N805
        """Return the `IFrameLayer` of a link, or None where it needs none.

        Args:
            link: a `hypercache.net.layers.stack.LinkView`: what layers may know of the link, and do to it.
        """


class IFrameLayer(Interface):
    """One link's share of a layer. It has the same methods towards both sides; a frame is a tuple (message type, payload).

    The payload of an extended link is extension and body (wire-protocol.md, section 3), that of a base peer the body alone.
    """

    above = Attribute("The next layer away from the socket; set before the first frame.")
    below = Attribute("The next layer towards the socket; set before the first frame.")

    def send(frames):  # noqa: N805
        """Take the frames of one write, in order, and give what becomes of them to ``below.send``."""

    def receive(frames):  # noqa: N805
        """Take the frames of one read, in order, and give what becomes of them to ``above.receive``.

        Raises:
            WireError: the link must close; the frames before the faulty one have been handed on.
        """

    def close():
        """The link is gone: cancel what was scheduled."""


class IEvictionPolicy(Interface):
    """Chooses which key goes when memory is full; `hypercache.store.eviction` has the built-in ones."""

    name = Attribute("str: the name in the configuration.")
    evicts = Attribute("bool: False for a policy under which writes are refused instead.")
    volatile_only = Attribute("bool: whether only keys with a deadline may go.")
    counts_uses = Attribute("bool: whether the store must keep use counters.")

    def score(candidate):  # noqa: N805
        """Return how much a `hypercache.store.Candidate` should go; of a sample the highest does."""


class IStorageBackendFactory(Interface):
    """What a plug-in module exposes to add a backend of the storage tier."""

    name = Attribute("str: the name in the configuration (storage.backend).")

    def backend(settings, reactor):  # noqa: N805
        """Return the `IStorageBackend` of one storage node; it is not opened yet.

        Args:
            settings: the node's `hypercache.config.Settings`.
            reactor: runs it.

        Raises:
            ConfigurationError: the settings do not suffice; the text says what to do.
        """


class IStorageBackend(Interface):
    """Keeps records for good, behind the nodes: `hypercache.storage_tier` has ``lmdb``, ``redis`` and ``postgres``.

    A record is a `hypercache.storage_tier.StoredRecord`. Of all that is written under a key the latest stamp stays, in whatever
    order it
    comes and however often; a deletion is a record without a value (a tombstone), and stays likewise until it is collected. Every
    method returns a Deferred; it fails with a BackendError, whose ``retryable`` says whether the same may succeed later.
    A value that is no string is an `Encoded` of `hypercache.store.types`, and must come back as one. A storage node checks this
    at start-up; if the check fails, the cluster accepts only strings.
    Several storage nodes may share one server: what one has written, the others read.
    """

    name = Attribute("str: the backend's name.")

    def open():
        """Connect, and make what is not there yet; fires with None. Nothing else is called before."""

    def close():
        """Finish what was asked, then let go of files and connections; fires with None. Nothing else is called behind it."""

    def write(records):  # noqa: N805
        """Keep records; fires with None once they are as durable as the backend makes them.

        Each is kept whole or not at all; after a failure any of them may have been.

        Args:
            records: a sequence of StoredRecords.
        """

    def read(store, keys):  # noqa: N805
        """Look keys up; fires with a list, for each key a StoredRecord or None.

        Tombstones and records whose deadline has passed are among them: who asks judges. What is at or under the store's floor
        does not exist.

        Args:
            store: the store's name.
            keys: a sequence of bytes.
        """

    def scan(store, places, count):  # noqa: N805
        """List parts of slots; fires with a list, for each place a tuple (next cursor, list of StoredRecords).

        A record that is there from the first call to the last is among them, perhaps twice; tombstones are too. Most slots hold
        little, and all 16384 are listed one day: what costs a backend a round trip, it does for all places at once.

        Args:
            store: the store's name.
            places: a sequence of tuples (slot, cursor): a slot from 0 to 16383 once, and where to go on there: empty to begin, else
                what the call before told; an empty one told is the end.
            count: about how many of each slot.
        """

    def set_floor(store, stamp):  # noqa: N805
        """Have nothing at or under a stamp exist in a store; a lower one than before changes nothing. Fires with None.

        Args:
            store: the store's name.
            stamp: an int, ``hlc << 64 | origin``.
        """

    def floors():
        """Fire with a dict of the floors, by the names of the stores."""

    def collect(before_ms, count):  # noqa: N805
        """Drop what nobody needs any more, a bounded part of it; fires with how many were dropped or looked at, 0 at the end.

        That is: tombstones whose stamp is before a time, records whose deadline is, and what is at or under a floor.

        Args:
            before_ms: Unix milliseconds.
            count: about how many at most.
        """

    def health():
        """Fire with texts and numbers that operators see; fail where it is ill.

        ``records`` is among them where that is cheap to count. A ``warning`` says in words that records may be lost, and the way
        out; it is told in the log.
        """


class ILoaderFactory(Interface):
    """What a plug-in module exposes to add an origin: where keys come from that are read and are not in the cache."""

    name = Attribute("str: the name in the configuration (loading.loader).")

    def loader(settings, reactor):  # noqa: N805
        """Return the `ILoader` of one node.

        Args:
            settings: the node's `hypercache.config.Settings`.
            reactor: runs it.

        Raises:
            ConfigurationError: the settings do not suffice; the text says what to do.
        """


class ILoader(Interface):
    """Asks an origin for single keys."""

    def load(store, key):  # noqa: N805
        """Return the value of a key, or a Deferred that fires with it.

        It is called by the primary of the key's slot alone, and not again for a key before the last call is over. What takes
        longer than ``loading.timeout`` is cancelled.

        Args:
            store: the store's name.
            key: bytes.

        Returns:
            Bytes; None where the origin has no such key; or a `hypercache.storage_tier.loading.read_through.Loaded`: the value and
            how
            long it is fresh. What is raised is told to the client as ``-LOADERR``, and stands in the log.
        """

    def close():
        """The node stops: let go of connections."""


class IConflictResolver(Interface):
    """Decides between two writes of a key that knew nothing of each other (docs/internals/replication.md, "Conflicts")."""

    name = Attribute("str: the name that stores are made with: a letter, then letters, digits and any of ``_ . : -``.")

    def resolve(store, key, earlier, later):  # noqa: N805
        """Return what is kept.

        Each node that holds the key asks by itself, and all pass both in the same order. So the answer must depend on the arguments
        alone: on no clock, no luck and nothing that one node knows. Where nodes come to different answers nevertheless, one of
        these is kept everywhere. It is called in the reactor's thread, and must not wait for anything.

        Args:
            store: the store's name.
            key: bytes.
            earlier: a `hypercache.changes.version_vectors.Version`: the one with the earlier stamp.
            later: the other one.

        Returns:
            One of both, or a `Version` made of them, as in ``Version(b"value")``; of it value and deadline count. Where something
            is raised, or returned that is no version, the later stamp is taken, and the log says so.
        """


class IReplicator(Interface):
    """Keeps the members of a cluster level."""

    def link_up(link):  # noqa: N805
        """A member can be reached: tell it what it missed, then every change.

        Args:
            link: its `hypercache.net.peers.protocol.PeerLink`; what it said of itself is its ``greeting``, None of a base peer.
        """

    def link_down(link):  # noqa: N805
        """The link is lost."""

    def link_moved(old, new):  # noqa: N805
        """Another link to the same member, which has not restarted, takes the old one's place: nothing was missed."""

    def poke():
        """Something may have been written: send it soon."""

    def flush():
        """Return a Deferred that fires when every member that can be reached has acknowledged all there was."""
