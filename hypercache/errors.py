"""Exception hierarchy.

::

    HyperCacheError
    ├── ConfigurationError      a setting, option or file that the operator must change
    ├── WireError               carries the error code sent to the peer (wire-protocol.md, section 1)
    │   ├── MalformedMessageError   0x0100: a payload does not match its layout
    │   ├── MessageTooLargeError    0x0004: a value does not fit into a frame
    │   └── SignatureError          a signed frame does not verify
    ├── CoreUnavailableError    the compiled core is missing, out of date or broken; also an ImportError
    ├── SchemaError             an invalid or duplicate message declaration
    ├── PluginError             a plug-in cannot be loaded, or conflicts with another
    ├── AuthenticationError     a peer failed to authenticate; the text goes to the log only
    │   └── TLSRefusedError         its certificate was rejected (``hypercache.net.tls.errors``)
    ├── RequestError            a request to a peer failed
    │   ├── LinkLostError           the connection closed before the response
    │   ├── DeadlineError           the request timed out
    │   ├── BusyError               a queue limit was reached
    │   ├── UnreachableError        no server is available; nothing was done
    │   │   └── NotConnectedError       a custom link has no connection; also a LinkLostError
    │   ├── ConflictError           a key that a transaction read has changed; nothing was done
    │   └── RefusedError            the peer responded with an error
    │       ├── HandlerError            its handler raised this error for the caller
    │       └── InternalError           its handler raised another exception
    ├── RaftError               a Raft operation failed
    │   ├── NotLeaderError          this node is not the leader
    │   ├── ConfigurationChangeError   a membership change is invalid, or another is in progress
    │   ├── OutcomeUnknownError     a proposal timed out, and may still commit
    │   └── ConsistencyError        a Raft invariant is violated; the node must stop
    ├── StorageError            the local disk failed
    │   ├── DiskFullError           a write did not fit; earlier data is intact
    │   └── LogDamagedError         a log or snapshot is corrupt
    ├── BackendError            a storage backend failed (`hypercache.interfaces.IStorageBackend`)
    │   ├── BackendUnavailableError temporary: a retry may succeed
    │   └── BackendRefusedError     permanent until a setting, a permission or the data changes
    ├── UndecidedError          a checker reached its step limit (`hypercache.testing`)
    └── CommandError            carries the RESP error line for the client
"""

from typing import ClassVar


class HyperCacheError(Exception):
    """Base class of all errors that this package raises deliberately."""


class ConfigurationError(HyperCacheError):
    """A setting is unknown, has the wrong type, is out of range or conflicts with another. The text says what to do."""


class WireError(HyperCacheError):
    """Invalid bytes or messages in the cluster protocol.

    Attributes:
        code: the two-byte error code for a GenericError (wire-protocol.md, section 1).
    """

    code: ClassVar[int] = 0x0007


class MalformedMessageError(WireError):
    """A payload does not match the layout of its type: it is too short, an inner length is too long, or a string is not UTF-8."""

    code = 0x0100


class MessageTooLargeError(WireError):
    """A message, or a field of one, exceeds what its length field or the frame limit can carry."""

    code = 0x0004


class SignatureError(WireError):
    """The signature of a frame does not match its content, key or sequence number."""

    code = 0x0005


class SchemaError(HyperCacheError):
    """A message declaration is inconsistent, or its type or name is already taken."""


class PluginError(HyperCacheError):
    """A plug-in cannot be loaded, or two of them claim the same name or type."""


class FeedError(HyperCacheError):
    """An outbound feed cannot open, or cannot continue the data that it has sent."""


class RemoteError(HyperCacheError):
    """A request that concerns a source or standby cluster has failed. ``state`` is what STATUS reports meanwhile."""

    def __init__(self, reason: str, state: str = "offline") -> None:
        super().__init__(reason)
        self.state = state


class AuthenticationError(HyperCacheError):
    """A peer or a client failed to prove its identity. The text goes to the log; they receive only 0x0005 or ``-WRONGPASS``."""


class RequestError(HyperCacheError):
    """A request to a peer got no response, or an error."""


class LinkLostError(RequestError):
    """The link to a peer was lost before the response arrived."""


class PassingError(LinkLostError):
    """A link cannot be made for a temporary reason, as is normal while nodes start and join."""


class PeerAbsentError(PassingError):
    """A peer has closed a new link or is not ready for it: it is starting or stopping, or has another link to this node."""


class StreamError(RequestError):
    """A stream was aborted or refused, or a message was sent after its end. The link is still open."""


class DeadlineError(RequestError):
    """No response arrived in time. Whether the peer executed the request is unknown."""


class BusyError(RequestError):
    """A queue limit was reached, and nothing was sent."""


class TransferringError(BusyError):
    """The leader is handing over its leadership; its successor takes the proposal."""


class UnreachableError(RequestError):
    """No server is reachable or ready. Nothing was done, and the request may be retried."""


class NotConnectedError(LinkLostError, UnreachableError):
    """A link did not reconnect in time, or was closed meanwhile. The request was not sent."""


class ConflictError(RequestError):
    """A key that a transaction read has changed. Nothing was done, and the transaction may be retried from the start."""


class RefusedError(RequestError):
    """The peer responded with a GenericError.

    Args:
        code: the error code (wire-protocol.md, section 1).
        text: the peer's error text.
        retry_after: the seconds to wait before a retry; None if the peer gave none.
    """

    def __init__(self, code: int, text: str, retry_after: float | None = None) -> None:
        super().__init__(f"the peer refused with 0x{code:04x}: {text}")
        self.code = code
        self.text = text
        self.retry_after = retry_after


class HandlerError(RefusedError):
    """Raised by the handler of a custom message, and then by the caller's request.

    The caller gets the same subclass if the request's class lists it in ``ERRORS``, with the text but no other attributes.
    """

    code = 0x010A
    retry_after = None

    def __init__(self, text: str = "") -> None:
        RequestError.__init__(self, text)


class InternalError(RefusedError):
    """The peer's handler raised an unexpected exception. The text has only a reference to the traceback in the peer's log."""


class RaftError(HyperCacheError):
    """A Raft operation failed."""


class NotLeaderError(RaftError):
    """This node is not the leader.

    Args:
        leader: the id of the leader as far as it is known; 0 for none.
    """

    def __init__(self, leader: int) -> None:
        super().__init__(f"the leader is node {leader}" if leader else "there is no leader")
        self.leader = leader


class ConfigurationChangeError(RaftError):
    """A membership change is invalid, or another one is in progress."""


class ConsistencyError(RaftError):
    """A Raft invariant is violated. The node stops rather than corrupt data."""


class OutcomeUnknownError(RaftError):
    """A proposal timed out. It may have been committed, may be committed later, or never; it is never partly applied."""


class StorageError(HyperCacheError):
    """The disk failed and its content is unknown. The process must exit, and recovers at the next start."""


class DiskFullError(StorageError):
    """The disk is full. The last batch was not written; earlier data is intact."""


class NoFileError(DiskFullError):
    """A file cannot be opened: too many are open, or the directory is read-only. As on a full disk, nothing has changed."""


class LogDamagedError(StorageError):
    """A log or snapshot on disk is corrupt.

    Args:
        path: the file.
        offset: the position of the damage, in bytes.
        reason: what is wrong, and what the operator can do.
    """

    def __init__(self, path: str, offset: int, reason: str) -> None:
        super().__init__(f"{path} is damaged at byte {offset}: {reason}")
        self.path = path
        self.offset = offset
        self.reason = reason


class BackendError(HyperCacheError):
    """A storage backend operation failed. The outcome of a write is unknown, and the write may be repeated.

    Attributes:
        retryable: whether a retry may succeed.
    """

    retryable: ClassVar[bool] = False


class BackendUnavailableError(BackendError):
    """The backend is unreachable, busy or full. A retry may succeed."""

    retryable = True


class BackendRefusedError(BackendError):
    """The backend refuses the operation until its settings, permissions or data change."""


class UndecidedError(HyperCacheError):
    """A checker reached its step limit without a verdict."""


class TransferError(HyperCacheError):
    """An import, backup, restore or export cannot continue. The text names the cause and the way out."""


class InspectionError(HyperCacheError):
    """A member gave no result for a query of the admin port."""


class CommandError(HyperCacheError):
    """A RESP command failed.

    Args:
        line: the error line without the leading ``-`` and the final CRLF, e.g. ``ERR syntax error``.
    """

    def __init__(self, line: str) -> None:
        super().__init__(line)
        self.line = line


class CoreUnavailableError(HyperCacheError, ImportError):
    """The compiled core is missing, out of date or broken."""
