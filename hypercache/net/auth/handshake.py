"""The handshake data that an auth provider receives after Hello and HelloReply have been exchanged."""

import msgspec

from hypercache.wire.messages import Hello, HelloReply


class CertificateIdentity(msgspec.Struct, frozen=True):
    """The node named by a certificate's URI SAN ``hypercache://<cluster id>/<node id>`` (wire-protocol.md, section 4)."""

    cluster_id: int  # the id of the node's cluster
    node_id: int  # the node's id


class Handshake(msgspec.Struct, frozen=True):
    """A link's Hello and HelloReply, and its TLS properties.

    An auth provider gets it to authenticate another node. To log in Redis clients, implement `IClientAuthenticator` instead.
    """

    dialled: bool  # whether this side opened the connection
    hello: Hello  # the dialler's greeting
    hello_frame: bytes  # the Hello frame as sent
    reply: HelloReply  # the listener's greeting
    reply_frame: bytes  # the HelloReply frame as sent
    certificate: CertificateIdentity | None  # the node in the peer's certificate; None without a certificate or a node URI
    secure: bool  # whether the link uses TLS
    binding: bytes  # the 32-byte TLS channel binding; empty without TLS
    now: float  # the current time in Unix seconds
    has_certificate: bool = False  # whether the peer has shown a certificate from the CA, even one that names no node

    @property
    def peer(self) -> Hello | HelloReply:
        """The peer's Hello or HelloReply."""
        return self.reply if self.dialled else self.hello

    @property
    def own(self) -> Hello | HelloReply:
        """This side's Hello or HelloReply."""
        return self.hello if self.dialled else self.reply
