"""Twisted protocol of the client port: one RESP connection and its back pressure."""

import time
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.protocol import Protocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.limits import CLOSED_CLIENT_SECONDS
from hypercache.net._limits import LAST_REPLIES_SECONDS, READ_CHUNK_BYTES
from hypercache.net.addresses import format_address
from hypercache.net.reactor._socket_wait import seconds_since_data
from hypercache.net.reactor.close import hang_up
from hypercache.net.reactor.direct_send import event_loop_of, socket_under
from hypercache.net.resp_server._client_memory import session_bytes
from hypercache.net.resp_server.output_buffer import Hold, OutputBuffer
from hypercache.net.resp_server.sockets import is_closed_by_peer, set_keepalive
from hypercache.net.tls.port import peer_certificate
from hypercache.net.tls.transport import allow_half_close, direct_socket
from hypercache.resp import RequestParser, Session, engine_for
from hypercache.resp.acl.account import NODE
from hypercache.resp.execution._reserved import TOO_MANY_CLIENTS
from hypercache.resp.execution.failover import NOT_COMMITTED, NOT_LOGGED, as_given_up, as_unknown, closes_for_given_up
from hypercache.resp.replies import error

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.core._compiled import CommitWait, HeldReplies
    from hypercache.net.resp_server.factory import ClientFactory

_log = Logger()


class OutputProducer:
    """Writes a stream to a client (`ClientProtocol.hand_output_to`)."""

    def on_writable(self) -> None:
        """Continue, if `ClientProtocol.is_writable`."""

    def on_disconnected(self) -> None:
        """Handle the end of the connection."""


class ClientProtocol(Protocol):
    """One client's connection."""

    transport: Any
    _replies: OutputBuffer

    def __init__(self, factory: ClientFactory, number: int, *, is_protected: bool) -> None:
        self.factory = factory
        self.session = Session(number, factory.server.keyspace, factory.server, int(factory.wall() * 1000))
        if is_protected:
            self.session.is_protected, self.session.authenticated = True, False
        limits = factory.limits
        self._parser = RequestParser(value_max_bytes=limits.value_max, buffer_max_bytes=limits.query_buffer)
        self._engine = engine_for(self.session, factory.table, self._parser, self._ready, shares_memory=True)
        self._engine.returns_chunks = True
        self._held: HeldReplies = self._engine.held  # the output that waits for a commit, before it enters `_replies`
        # The replies from other nodes that wait for the rest of their batch.
        self._collected_bytes = 0
        self._reading = True
        # Keep reading from a blocked or paused client, because its EOF arrives after its data. That input waits in `_backlog`.
        self._reads_ahead = False
        self._backlog = bytearray()
        self._next_chunk: Any = None
        self._served = False
        self._is_aborted = False
        self._has_eof = False  # whether all input has been read
        self._late_at: float | None = None  # from when the commands that a pause or another client's script holds are late
        self._abort_timer: Any = None
        # The compiled event loop, its object for this connection, and the socket's own transport; None if Python serves it.
        self._event_loop: Any = None
        self._conn: Any = None
        self._socket: Any = None
        self._has_read = False
        self._addresses = ("?:0", "?:0")
        self._producer: OutputProducer | None = None

    def connectionMade(self) -> None:
        """Set up the connection, as a reserved one if ``max_clients`` is reached."""
        transport: Any = self.transport
        factory = self.factory
        factory.accepted += 1
        # The node's own connections are trusted from the start.
        is_reserved = factory.reserve.is_needed and self.session.account is not NODE
        factory.make_room()
        self._addresses = (_format_address(transport.getPeer()), _format_address(transport.getHost()))
        self.session.address = self._addresses[0]
        if hasattr(transport, "setTcpNoDelay"):
            transport.setTcpNoDelay(True)
        handle = getattr(transport, "socket", None)
        if handle is not None:
            set_keepalive(handle, factory.limits.tcp_keepalive)
            self.session.is_disconnected = partial(is_closed_by_peer, handle)
        # Limits how long one read can run: a few milliseconds, even if each command causes an eviction.
        transport.bufferSize = READ_CHUNK_BYTES
        self._replies = OutputBuffer(
            transport, clock=factory.clock, limits=factory.limits, on_writable=self._on_writable, on_cut=self._disconnect
        )
        factory.clients[self.session.client_id] = self
        factory.memory.divide()
        self._parser.admits = partial(factory.memory.admits, self)
        self.session.push = self.push
        self.session.hold_output = self._hold_output
        self.session.await_deliveries = self.await_deliveries
        self._served = True
        if is_reserved:
            factory.reserve.add(self)
        if factory.user_of is not None:
            # The certificate is available only after the TLS handshake, so check it at the first read.
            self.dataReceived = self._first_data_received  # type: ignore[method-assign]
        # Registered with the compiled loop only after the first read, which a wrapping factory may need to inspect.
        self._conn = self._compiled_connection(transport)
        if self._conn is not None:
            self.session.push = self._conn.push
        if (socket := socket_under(transport)) is not None:
            socket.on_input_end, socket.on_write_error = self.on_input_end, self._on_write_error
            allow_half_close(transport)
        # It may have waited in the listen queue, or at the process that accepts for the workers.
        if handle is not None and (seconds_since_data(handle) >= CLOSED_CLIENT_SECONDS or factory.may_have_queued(handle)):
            self.session.note_delay()

    def _compiled_connection(self, transport: Any) -> Any:
        """Return the connection object for the compiled event loop; None if there is no loop or the socket is wrapped."""
        self._socket, tls = direct_socket(transport)
        self._event_loop = event_loop_of(self._socket)
        if self._event_loop is None or self.factory.wall is not time.time:
            return None
        from hypercache.core._compiled import ClientConnection

        return ClientConnection(self._engine, self, tls)

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        """Release the connection's resources."""
        if self._served:
            self._served = False
            # Lets commands that are still running for this client stop.
            self.session.closing = True
            if (socket := socket_under(self.transport)) is not None:
                socket.on_input_end = socket.on_write_error = None
            self._conn = self._socket = None
            self._engine.close()
            self._held.drop()
            self._backlog.clear()
            # Break the reference cycles.
            self.session.push, self.session.await_deliveries = _discard_push, id
            self.session.hold_output = self._parser.admits = None
            self._replies.end()
            if self._abort_timer is not None and self._abort_timer.active():
                self._abort_timer.cancel()
            self._abort_timer = None
            self.factory.forget(self)
            if self._producer is not None:
                producer, self._producer = self._producer, None
                producer.on_disconnected()

    def _first_data_received(self, data: bytes) -> None:
        """On the first read, authenticate the user named by the client certificate, then handle the data."""
        del self.dataReceived
        certificate, user_of = peer_certificate(self.transport), self.factory.user_of
        if certificate is not None and user_of is not None:
            self.factory.server.users.login_by_certificate(self.session, user_of(certificate))
        self.dataReceived(data)

    def dataReceived(self, data: bytes) -> None:
        """Execute the received commands and send all replies in one write."""
        if not self._served or self.session.closing or self.session.is_finishing:
            return
        self._has_read = True
        self.factory.python_received_bytes += len(data)
        if not (self._reads_ahead or self._backlog):
            self._feed(data)
            return
        self._backlog += data
        if len(self._backlog) > self.factory.limits.query_buffer:
            self._disconnect(f"it sent over {self.factory.limits.query_buffer} bytes while blocked or paused (resp.query_buffer)")
        elif not self._engine.blocked and self._is_backlogged:
            self._pause()

    def _feed(self, data: bytes) -> None:
        factory = self.factory
        now_ms = int(factory.wall() * 1000)
        if self.session.is_finishing:
            self._engine.finish()
        if self._late_at is not None and factory.clock.seconds() >= self._late_at:
            self.session.note_delay()
        channels = factory.server.channels
        sent_count = channels.sent_count
        was_stalled = factory.gate.is_stalled
        replies = self._engine.feed(data, now_ms)
        if replies:
            factory.gate.open()
            if factory.gate.is_cut_off(was_stalled):
                self.await_log()
        factory.python_sent_bytes += len(replies) if isinstance(replies, bytes) else sum(map(len, replies))
        if replies and (wait := self.session.dependencies.take()) is not None:
            self._hold(replies, wait)
            replies = b""
        if channels.is_tracked:
            channels.send_invalidations()
        if channels.sent_count != sent_count:
            self.await_deliveries(sent_count)
        self.served(replies)

    def _write(self, output: bytes | list[bytes]) -> None:
        if self._held.size:
            self._hold(output, None)
        else:
            self._replies.write(output)

    def _hold(self, output: bytes | list[bytes], wait: CommitWait | None) -> None:
        has_backlog, limit = bool(self._held.size), self.factory.limits.output_max
        self._held.add([output] if isinstance(output, bytes) else output, wait, self)
        if wait is not None:
            self._collected_bytes = 0
        if has_backlog and self._output_bytes > limit:
            self._disconnect(f"over {limit} bytes of replies are pending")

    def released(self, chunks: list[bytes]) -> None:
        """Write output that has waited for a commit, and continue."""
        if self._served and not self._is_aborted:
            self.refresh_session()
            self._replies.write(chunks)
            self._on_writable()

    def given_up(self, output: bytes, wait: CommitWait) -> bytes:
        """Return what replaces the output whose wait has failed. It is empty if the connection closes instead."""
        self.refresh_session()
        self.session.note_delay()
        if not self._may_discard(NOT_COMMITTED):
            return b""
        self._engine.note()
        errors, is_stalled = as_given_up(self.session, output, wait), self._engine.stalled
        # A stalled command may be a write that is under way.
        if is_stalled or not closes_for_given_up(self.session, errors, wait, is_last=not self._held.size):
            return errors
        self._held.drop()
        return b""

    def await_deliveries(self, since: int) -> bool:
        """Hold the output until other nodes have the notifications after a `Channels.sent_count`. Return whether it is held.

        Further commands still run, so that a pipeline does not wait for a round trip per read.
        """
        remote, held = self.factory.server.channels.remote, self.factory.server.channels.held
        if not self._served or (remote.is_delivered(since) and not held.has_any(since)):
            return False
        self.refresh_session()
        held.after_release(since, partial(remote.after_delivery, None, partial(self._delivered, self._replies.hold()), since))
        return True

    def _delivered(self, hold: Hold) -> None:
        if self._served:
            self._replies.release(hold)
            self._resume()

    def on_input_end(self) -> bool:
        """Return whether the connection stays open, to run the received commands and to send their replies.

        An EOF does not show whether the client still reads. So it gets all replies, but a command that waits for data takes none.
        """
        self._has_eof = True
        self.session.is_disconnected = _always
        self._stop_reading()
        if self._replies.is_closed or self._producer is not None or not self._has_read:
            return False
        if self.session.closing:
            return True
        if self.session.blocked is not None:
            self.session.has_left = True
            self.session.blocked.end(b"")
        elif self._is_paused:
            self.session.note_delay()
        elif self._has_run_all:
            if self._socket is not None and self._replies.is_idle and not self._held.size:
                return False
            self._close()
        return True

    def _on_write_error(self) -> bool:
        """Return whether the connection stays open, to run the commands that the client has sent before it closed."""
        self.session.has_left = True
        return not self.session.closing and self._producer is None

    @property
    def _has_run_all(self) -> bool:
        return self._has_eof and not (self._engine.stalled or self._backlog)

    @property
    def _is_paused(self) -> bool:
        """Whether its commands wait for CLIENT PAUSE to end."""
        factory, engine = self.factory, self._engine
        return engine.stalled and not engine.waiting and factory.server.admission.pause_until_ms > factory.wall() * 1000

    def await_log(self) -> None:
        """Hold the output until the stalled log has the changes so far. If the disk is full, the outcomes are unknown."""
        log = self.factory.gate.log
        if self._served and log is not None:
            log.wait(partial(self._logged, self._begin_hold()))

    def _logged(self, hold: Hold, error: str | None) -> None:
        if error is not None and self._may_discard(NOT_LOGGED):
            unknown = partial(as_unknown, reason=NOT_LOGGED)
            self._replies.rewrite(hold, unknown)
            self._held.rewrite(unknown)
        self._release_output(hold)

    def _may_discard(self, reason: str) -> bool:
        """Log that replies are discarded. Return whether errors can replace them; if not, abort the connection."""
        if not self._served:
            return False
        self.factory.failover_log.warn(
            "discarding the replies to client {address}: {error}", address=self._addresses[0], error=reason
        )
        if self.session.in_subscriber_mode or self._producer is not None:
            # Its messages look like replies, and it sends no writes.
            self.abort()
        return not self._is_aborted

    def served(self, replies: bytes | list[bytes]) -> None:
        """Write the replies of executed commands, then close, wait, pause or continue as the new state requires."""
        self._reads_ahead = False
        if self._late_at is not None and (not self._engine.stalled or self._engine.waiting or self._engine.has_yielded):
            self._late_at = None
        if replies:
            self._collected_bytes = 0
            self._write(replies)
        self.factory.after_feed()
        if self.session.closing:
            if self.session.foreign:
                self.factory.report_foreign(self._addresses[0])
            elif self.session.withheld_error:
                self.factory.failover_log.warn(
                    "closing client {address}: {error}", address=self._addresses[0], error=self.session.withheld_error
                )
            self._close()
        elif self._has_run_all or (self.session.is_finishing and not self._engine.waiting):
            self._close()
        elif self._engine.stalled and not self._engine.has_yielded:
            self._wait()
        elif self._is_backlogged:
            self._pause()
        elif self._engine.stalled:
            self._continue_soon()
        else:
            self._enter_fast_path()

    @property
    def _is_backlogged(self) -> bool:
        size = self._output_bytes
        return bool(size > self.factory.limits.output_pause or size > self.factory.memory.pause_bytes)

    @property
    def _output_bytes(self) -> int:
        return self._replies.waiting_bytes + self._held.size

    def _pause(self) -> None:
        """Run no further commands until the client has read more replies.

        Many clients send a whole pipeline before they read. So a pause for lack of memory takes some more input, which is smaller.
        """
        lacks_memory = self._output_bytes <= self.factory.limits.output_pause
        self._reads_ahead = lacks_memory and len(self._backlog) < self.factory.memory.pause_bytes
        if self._reads_ahead:
            self._start_reading()
        else:
            self._stop_reading()

    def _continue_soon(self) -> None:
        """Resume in a later iteration, so that other clients are served in between."""
        self._stop_reading()
        if self._next_chunk is None or not self._next_chunk.active():
            self._next_chunk = self.factory.clock.callLater(0, self._continue)

    def _continue(self) -> None:
        if self._served and not self.session.closing and self._engine.has_yielded and not self._is_backlogged:
            self._feed(b"")
        self.go_on()

    def collect(self, size: int) -> None:
        """Count replies from other nodes that wait for the rest of their batch. Close the client if they are too large."""
        self._collected_bytes += size
        self.factory.memory.check_collected(self, self._collected_bytes)

    def has_request(self, *, or_input: bool) -> bool:
        """Return whether a request waits for its reply without being blocked, or, optionally, is incomplete."""
        return bool((self._engine.waiting and not self._engine.blocked) or (or_input and self._engine.buffered_bytes))

    @property
    def input_bytes(self) -> int:
        """The size of the input that has not run yet."""
        return int(self._engine.buffered_bytes)

    def wait_for_memory(self, *, waits: bool) -> None:
        """Stop reading the rest of a large request, or continue."""
        self._parser.awaits_memory = waits
        if waits:
            self._stop_reading()
        elif self._served:
            self._resume()

    def close_with(self, line: str) -> None:
        """Send an error, and close the connection."""
        if not self.session.closing:
            self.refresh_session()
            self._write(error(line))
            self._close()

    def _enter_fast_path(self) -> None:
        """Let the compiled event loop serve the next reads, if possible."""
        if (
            self._conn is not None
            and self._has_read
            and self._reading
            and not (self.session.is_finishing or self.session.has_given_up or self._backlog)
            and self._replies.is_idle
        ):
            self._event_loop.open(self._socket.fileno(), self._conn)

    def push(self, message: bytes) -> None:
        """Send a push message through the Python path."""
        self.factory.python_sent_bytes += len(message)
        self._write(message)
        if not (self.session.closing or self._engine.stalled):
            self._enter_fast_path()

    def hand_output_to(self, producer: OutputProducer) -> None:
        """Let a producer `push` a stream, with back pressure. The session's replies must be off, and no command may be running."""
        self.refresh_session()
        self._conn, self._producer = None, producer
        self.session.push = _discard_push

    @property
    def is_writable(self) -> bool:
        """Whether all output has been passed to the transport, and that accepts more."""
        return not (self._replies.blocked or self._output_bytes or self.session.closing or self.session.is_finishing)

    def _on_writable(self) -> None:
        self._resume()
        if self._producer is not None:
            self._producer.on_writable()

    def _hold_output(self) -> Callable[[], None]:
        """Hold back all further output, and return the function that releases it (`Session.hold_output`)."""
        return partial(self._release_output, self._begin_hold())

    def _begin_hold(self) -> Hold:
        # The compiled loop writes to the socket directly.
        self.refresh_session()
        self.session.holds += 1
        return self._replies.hold()

    def _release_output(self, hold: Hold) -> None:
        self.session.holds -= 1
        if self._served:
            self._replies.release(hold)
            if not self.session.holds:
                self._resume()

    def changed(self) -> None:
        """Run the `after_feed` hook, because commands in the compiled loop changed data."""
        self.factory.after_feed()

    def failed(self, error: BaseException) -> None:
        """Log an unexpected exception and abort this connection, so that other clients are unaffected."""
        _log.failure("a connection failed", Failure(error))
        self.transport.abortConnection()

    def _wait(self) -> None:
        """Handle a stalled engine: decide whether to keep reading, and arrange for its commands to resume."""
        engine, factory = self._engine, self.factory
        waiting = engine.waiting
        self._reads_ahead = engine.blocked if waiting else self._is_paused
        if self._reads_ahead:
            self._start_reading()
        elif not waiting or engine.behind or self._backlog:
            # Pause only if more input is queued. A client that waits for each reply then causes no epoll changes.
            self._stop_reading()
        if not (waiting or self._replies.blocked or self.session.holds):
            factory.hold_back(self)
            if self._is_paused:
                self._late_at = factory.clock.seconds()
            elif self._late_at is None:
                self._late_at = factory.clock.seconds() + CLOSED_CLIENT_SECONDS

    def _ready(self) -> None:
        """Continue after deferred replies have become ready."""
        if not self._served or self.session.closing:
            return
        if self.session.is_finishing:
            self._feed(b"")
            return
        if self._replies.blocked and self._engine.stalled and not self._is_backlogged:
            # As with local commands, a client need not read until it has sent its whole pipeline.
            self._feed(b"")
        self._resume()

    def _close(self) -> None:
        """Close the connection once all replies are sent."""
        self.session.closing = True
        self.session.stop_listening()
        self.refresh_session()
        self._conn = None
        if self._is_aborted:
            return
        if self._held.size:
            # `released` continues.
            self._stop_reading()
            return
        if self._replies and socket_under(self.transport) is None:
            # Without a lingering close, an EOF would discard the replies.
            self._stop_reading()
        else:
            self._start_reading()
        self._replies.close()
        if self._replies.is_closed:
            self.factory.unlist(self)

    def go_on(self) -> None:
        """Resume commands that were held back."""
        if self._served and not self.session.closing:
            self._resume()

    def _resume(self) -> None:
        """Resume executing and reading, as far as the engine and the output buffer allow."""
        if self.session.closing:
            self._close()
            return
        if self._engine.stalled and not (self._replies.blocked or (self._held.size and self._is_backlogged)):
            self._feed(b"")
        if self._backlog and self._may_run():
            self._run_backlog()
        if not self._backlog and self._may_run():
            self._reads_ahead = False
            self._start_reading()
        if not self._engine.stalled:
            self._enter_fast_path()

    def _may_run(self) -> bool:
        return not (self._engine.stalled or self.session.closing or self._is_backlogged)

    def _run_backlog(self) -> None:
        """Run one read's worth of the backlog. The rest runs in later iterations, so that other clients are served in between."""
        chunk = bytes(self._backlog[:READ_CHUNK_BYTES])
        del self._backlog[:READ_CHUNK_BYTES]
        self._feed(chunk)
        if self._backlog and self._may_run():
            self._continue_soon()

    def _disconnect(self, reason: str) -> None:
        self.factory.cut += 1
        if not self.factory.is_draining:
            _log.warn("cutting client {address}: {reason}", address=self._addresses[0], reason=reason)
        self.abort()

    def _stop_reading(self) -> None:
        if self._reading:
            self._reading = False
            self.transport.pauseProducing()

    def _start_reading(self) -> None:
        if not self._reading and (self.session.closing or not (self._has_eof or self._parser.awaits_memory)):
            self._reading = True
            self.transport.resumeProducing()

    # Client, for CLIENT LIST and CLIENT KILL

    def describe(self) -> dict[str, str | int]:
        """Return the connection-level fields of a CLIENT LIST line."""
        socket = getattr(self.transport, "socket", None)
        return {
            "addr": self._addresses[0],
            "laddr": self._addresses[1],
            "fd": socket.fileno() if socket is not None else -1,
            "qbuf": self.buffers[0],
            "oll": len(self._replies),
            "omem": self._output_bytes,
            "tot-mem": self.used_bytes,
            "events": "r" if self._reading else "",
        }

    @property
    def buffers(self) -> tuple[int, int]:
        """The sizes of the input buffer and the output buffer, in bytes."""
        return self._engine.buffered_bytes + len(self._backlog), self._output_bytes

    @staticmethod
    def buffers_of(clients: Iterable[ClientProtocol]) -> list[tuple[int, int]]:
        """Return the `buffers` of each client."""
        # INFO calls this twice. Most clients have empty buffers, and testing for that here saves a call and a tuple for each.
        return [
            client.buffers
            if client._engine.buffered_bytes or client._backlog or client._replies.waiting_bytes or client._held.size
            else (0, 0)
            for client in clients
        ]

    @property
    def used_bytes(self) -> int:
        """The memory that counts towards ``maxmemory-clients``."""
        if not self._engine.stalled:
            self._collected_bytes = 0
        buffered: int = self._engine.buffered_bytes + len(self._backlog) + self._output_bytes + self._collected_bytes
        return buffered + session_bytes(self.session)

    @property
    def is_stalled(self) -> bool:
        """Whether it has commands that wait for their replies or for their turn."""
        return bool(self._engine.stalled)

    def kill(self) -> None:
        """Like `finish`, but commands no longer see the client, and it is aborted after `LAST_REPLIES_SECONDS`.

        An idle client has its EOF when this returns. The client's own command must use `finish` or `Session.closing` instead.
        """
        if not self._served:
            return
        if self._producer is not None or not self._has_read:
            # It awaits no reply.
            self.abort()
            return
        self.abort_later()
        self.factory.unlist(self)
        if self.session.held_requests:
            # They have not begun.
            self._close()
        else:
            self.finish_now()

    @property
    def has_read(self) -> bool:
        """Whether the client has sent anything."""
        return self._has_read

    def reject(self) -> None:
        """Close a reserved connection with the error of a full server."""
        self.factory.refused(self)
        self.close_with(TOO_MANY_CLIENTS)

    def abort(self) -> None:
        """Close the connection immediately, and discard its unsent replies."""
        self.session.closing = self._is_aborted = True
        self._held.drop()
        self._replies.drop()
        hang_up(self.transport)
        # Unregister now, so that the next command no longer sees this client.
        self.factory.forget(self)

    def refresh_session(self) -> None:
        """Take the connection out of the compiled loop, so that it reloads session state that other code has changed."""
        if self._conn is not None:
            self._event_loop.close(self._socket.fileno())

    def finish(self, stall: float | None = None) -> None:
        """Start no further command, and close the connection once those that have begun have their replies.

        A blocked command that has taken nothing gets no reply. ``stall`` shortens the output stall timeout, in seconds; None keeps
        the configured one.
        """
        if stall is not None:
            self._replies.hurry(stall)
        if not self.session.is_finishing:
            self.session.is_finishing = True
            self.refresh_session()
            # The caller may be this client's own command, whose reply is still to be written.
            self.factory.clock.callLater(0, self.finish_now)

    def drain(self, stall: float) -> None:
        """Like `finish_now`, with a shorter stall timeout. A client that has closed cannot resend its commands, so they go on."""
        self._replies.hurry(stall)
        if not self.session.is_disconnected():
            self.finish_now()

    def finish_now(self) -> None:
        """Like `finish`, but at once. The engine must not be running."""
        session = self.session
        if session.closing:
            return
        session.is_finishing = True
        self._backlog.clear()
        self.refresh_session()
        session.stop_listening()
        if not self._engine.stalled:
            self._close()
        elif not self._engine.waiting:
            # Replies may have arrived while the transport was full.
            self._feed(b"")
        elif session.blocked is not None:
            session.blocked.end(b"")
        elif self._engine.blocked:
            # WAIT may have no timeout.
            self.abort_later()

    def abort_later(self) -> None:
        """Abort the connection unless it has closed within `LAST_REPLIES_SECONDS`."""
        if self._abort_timer is None:
            self._abort_timer = self.factory.clock.callLater(LAST_REPLIES_SECONDS, self.abort)

    def note(self) -> None:
        """Copy the client's last command and its time from the engine to the session."""
        self._engine.note()

    def is_idle_since(self, moment_ms: float) -> bool:
        """Return whether the client waits for no reply and has sent no command since ``moment_ms``."""
        is_waiting = self.session.blocked is not None or self._engine.waiting or self._producer is not None or self._held.size
        return self.session.last_ms < moment_ms and not (is_waiting or self._is_paused or self._has_eof)


def _always() -> bool:
    return True


def _discard_push(message: bytes) -> None:
    """Discard a push message for a closed connection."""


def _format_address(address: Any) -> str:
    host = getattr(address, "host", None)
    if host is None:
        return f"{getattr(address, 'name', None) or 'unix'}:0"
    return format_address(host, address.port)
