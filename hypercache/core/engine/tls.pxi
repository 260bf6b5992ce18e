# TLS records: moves the bytes of an established TLS connection through OpenSSL without entering Python.
#
# pyOpenSSL creates the connection with two memory BIOs, and does the handshake, the shutdown and all error reports
# (`hypercache.net.tls.transport`). This file calls the same OpenSSL through function pointers (`hypercache.net.tls.binding`).
#
#   socket --recv--> incoming BIO --SSL_read--> plaintext        plaintext --SSL_write--> outgoing BIO --send--> socket
#
# Python and the core take turns on one connection. Both keep two invariants:
# - After a read, OpenSSL holds at most one incomplete record. So epoll reports all input that can be decrypted.
# - After a write, every record is in the socket or in its transport's queue. So records leave in the order of their encryption.

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from libc.limits cimport INT_MAX
from libc.stdint cimport uintptr_t

cdef extern from "sys/socket.h" nogil:
    ssize_t recv(int fd, void* buffer, size_t size, int flags)
    ssize_t send(int fd, const void* buffer, size_t size, int flags)
    struct iovec:
        void* iov_base
        size_t iov_len
    struct msghdr:
        iovec* msg_iov
        size_t msg_iovlen
    ssize_t sendmsg(int fd, const msghdr* message, int flags)
    int MSG_NOSIGNAL, MSG_DONTWAIT

cdef enum:
    # The most plaintext in one record, and the most that its encryption adds (RFC 8446, 5.2; RFC 5246, 6.2.3).
    TLS_RECORD_BYTES = 1 << 14
    TLS_OVERHEAD_BYTES = 512
    # As in `hypercache.limits`.
    TLS_WRITE_BYTES = 1 << 18
    TLS_BUFFER_BYTES = TLS_WRITE_BYTES + TLS_RECORD_BYTES + TLS_OVERHEAD_BYTES
    # SSL_ERROR_WANT_READ
    TLS_WANT_READ = 2

ctypedef int (*TransferFunction)(void* object, void* data, int size) noexcept
ctypedef int (*GetErrorFunction)(void* ssl, int result) noexcept
ctypedef long (*GetDataFunction)(void* bio, char** data) noexcept
ctypedef unsigned long (*PeekErrorFunction)() noexcept
ctypedef void (*ClearErrorFunction)() noexcept


@cython.final
cdef class OpenSSL:
    """The functions of pyOpenSSL's copy of OpenSSL.

    Args:
        addresses: their addresses by name. The caller has checked their types.
    """

    cdef TransferFunction ssl_read, ssl_write, bio_read, bio_write
    cdef GetErrorFunction ssl_get_error
    cdef GetDataFunction bio_get_mem_data
    cdef PeekErrorFunction peek_error
    cdef ClearErrorFunction clear_error
    # Records between encryption and sending. All connections share it, so it is valid only until Python next runs.
    cdef char[TLS_BUFFER_BYTES] buffer

    def __cinit__(self, dict addresses not None):
        self.ssl_read = <TransferFunction>pointer_to(addresses["SSL_read"])
        self.ssl_write = <TransferFunction>pointer_to(addresses["SSL_write"])
        self.bio_read = <TransferFunction>pointer_to(addresses["BIO_read"])
        self.bio_write = <TransferFunction>pointer_to(addresses["BIO_write"])
        self.ssl_get_error = <GetErrorFunction>pointer_to(addresses["SSL_get_error"])
        self.bio_get_mem_data = <GetDataFunction>pointer_to(addresses["BIO_get_mem_data"])
        self.peek_error = <PeekErrorFunction>pointer_to(addresses["ERR_peek_error"])
        self.clear_error = <ClearErrorFunction>pointer_to(addresses["ERR_clear_error"])

    cdef inline bint has_data(self, void* bio) noexcept:
        cdef char* data
        return self.bio_get_mem_data(bio, &data) > 0


cdef void* pointer_to(uintptr_t address) except NULL:
    if not address:
        raise ValueError("an OpenSSL pointer is NULL")
    return <void*>address


@cython.final
@cython.no_gc_clear
cdef class TLSRecords:
    """Encrypts and decrypts the records of one connection, between `open` and `close`.

    Args:
        owner: keeps the three OpenSSL objects alive.
        ssl, incoming, outgoing: the addresses of the SSL object, and of the memory BIOs that it reads and writes.

    Attributes:
        is_open: whether the core may use the connection.
    """

    cdef OpenSSL openssl
    # Never cleared, not even by the garbage collector, so the pointers are valid for the life of this object.
    cdef object owner
    cdef void* ssl
    cdef void* incoming
    cdef void* outgoing
    # The TLS transport and the transport below it; None unless open.
    cdef object transport, lower
    cdef readonly bint is_open
    # Set by `send`: whether records wait in the lower transport.
    cdef bint has_queued

    def __cinit__(self, OpenSSL openssl not None, owner, uintptr_t ssl, uintptr_t incoming, uintptr_t outgoing):
        self.openssl, self.owner = openssl, owner
        self.ssl, self.incoming, self.outgoing = pointer_to(ssl), pointer_to(incoming), pointer_to(outgoing)

    def open(self, transport, lower):
        """Start using the connection. Its handshake is complete, and no plaintext waits to be encrypted."""
        self.transport, self.lower, self.is_open = transport, lower, True

    def close(self):
        """Leave the connection to Python."""
        self.transport = self.lower = None
        self.is_open = False

    def read(self, bytes data not None):
        """Decrypt received data. Return the plaintext, or nothing if it went to the transport's `finish_read`."""
        cdef size_t size = PyBytes_GET_SIZE(data), capacity = size + TLS_RECORD_BYTES
        cdef char* buffer
        if not self.is_open:
            raise ValueError("the TLS connection is not open")
        buffer = <char*>malloc(capacity)
        if buffer == NULL:
            raise MemoryError
        try:
            return PyBytes_FromStringAndSize(buffer, self.decrypt(PyBytes_AS_STRING(data), size, buffer, capacity))
        finally:
            free(buffer)

    def write(self, data):
        """Encrypt data and write it to the lower transport. Return how many bytes were taken; Python must write the rest."""
        cdef Py_buffer view
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            return self.send(-1, <const char*>view.buf, view.len)
        finally:
            PyBuffer_Release(&view)

    cdef ssize_t decrypt(self, const char* data, size_t size, char* plaintext, size_t capacity) except -1:
        """Decrypt received data and return the size of the plaintext, which may overwrite the data but not start inside it.

        `capacity` is at least `size` plus `TLS_RECORD_BYTES`, because the data may complete an earlier record. After a close, an
        error, or a message that needs a response, the transport gets the plaintext instead, and the result is 0.
        """
        cdef OpenSSL openssl = self.openssl
        cdef size_t done = 0, fed = 0
        cdef int result = 1
        cdef bint is_complete = False
        if not size:
            return 0
        if openssl.peek_error():
            # SSL_get_error would attribute an earlier error of this thread to this connection.
            openssl.clear_error()
        if capacity > INT_MAX:
            raise MemoryError
        while done < capacity:
            # A memory BIO never shrinks, so it gets the data in pieces, each before the next record's plaintext can overwrite it.
            while fed < size and (fed < done + TLS_RECORD_BYTES or result <= 0):
                fed += self.feed(data + fed, min(size - fed, <size_t>TLS_RECORD_BYTES))
                result = 1
            result = openssl.ssl_read(self.ssl, plaintext + done, <int>min(capacity - done, <size_t>TLS_RECORD_BYTES))
            if result > 0:
                done += result
                # OpenSSL does not read ahead, so no further SSL_read is needed to find the end of the input.
                if fed == size and done < capacity and not openssl.has_data(self.incoming):
                    is_complete = True
                    break
            elif openssl.ssl_get_error(self.ssl, result) != TLS_WANT_READ:
                break
            elif fed == size:
                is_complete = True
                break
        if is_complete and not openssl.has_data(self.outgoing):
            return done
        if fed < size:
            self.feed(data + fed, size - fed)
        self.transport.finish_read(PyBytes_FromStringAndSize(plaintext, done), result)
        return 0

    cdef inline ssize_t feed(self, const char* data, size_t size) except -1:
        """Pass received data to OpenSSL. Return its size."""
        if self.openssl.bio_write(self.incoming, <void*>data, <int>size) != <int>size:
            raise MemoryError
        return size

    cdef ssize_t send(self, int fd, const char* data, size_t size) except -1:
        """Encrypt data and send it to a socket, or to the lower transport if `fd` is -1. Return how many bytes were taken.

        Records that the socket does not accept go to the lower transport, and no more data is taken.
        """
        cdef OpenSSL openssl = self.openssl
        cdef size_t done = 0, end, length
        cdef ssize_t sent
        cdef int result = 1
        # Whether the outgoing BIO has more records than fit in the buffer.
        cdef bint has_more = False
        self.has_queued = fd >= 0 and self.is_open and not self.lower.is_drained
        while self.is_open and (has_more or (done < size and result > 0 and not self.has_queued)):
            end, length = min(size, done + TLS_WRITE_BYTES), 0
            while True:
                if not has_more:
                    result = openssl.ssl_write(self.ssl, <void*>(data + done), <int>min(end - done, <size_t>TLS_RECORD_BYTES))
                    if result > 0:
                        done += result
                    else:
                        # Python writes the rest and gets the error itself.
                        openssl.clear_error()
                length += max(0, openssl.bio_read(self.outgoing, &openssl.buffer[length], <int>(TLS_BUFFER_BYTES - length)))
                has_more = length == TLS_BUFFER_BYTES
                if has_more or done == end or result <= 0 or self.has_queued:
                    break
            sent = 0
            if length and fd >= 0 and not self.has_queued:
                sent = max(<ssize_t>0, send(fd, openssl.buffer, length, MSG_NOSIGNAL | MSG_DONTWAIT))
            if <size_t>sent < length:
                self.lower.write(PyBytes_FromStringAndSize(&openssl.buffer[sent], length - sent))
                self.has_queued = fd >= 0
        return done


cdef inline ssize_t send_some(int fd, TLSRecords tls, const char* data, size_t size) except -1:
    """Send what a socket accepts now, through TLS unless `tls` is None. Return the number of bytes.

    The caller writes the rest to the transport, which queues it or gets the same error.
    """
    if tls is not None:
        return tls.send(fd, data, size)
    return max(<ssize_t>0, send(fd, data, size, MSG_NOSIGNAL | MSG_DONTWAIT))


cdef ssize_t send_chunks(int fd, TLSRecords tls, iovec* chunks, int count, OutputBuffer* rest) except -1:
    """Like `send_some`, for data in several chunks. What the socket does not accept is appended to `rest`."""
    cdef msghdr message
    cdef size_t sent = 0, skipped, some
    cdef int i
    if tls is None:
        memset(&message, 0, sizeof(message))
        message.msg_iov, message.msg_iovlen = chunks, count
        sent = max(<ssize_t>0, sendmsg(fd, &message, MSG_NOSIGNAL | MSG_DONTWAIT))
    else:
        for i in range(count):
            some = tls.send(fd, <const char*>chunks[i].iov_base, chunks[i].iov_len)
            sent += some
            if some < chunks[i].iov_len or tls.has_queued:
                break
    skipped = sent
    for i in range(count):
        some = min(skipped, chunks[i].iov_len)
        skipped -= some
        if some < chunks[i].iov_len:
            add(rest, <const char*>chunks[i].iov_base + some, chunks[i].iov_len - some)
    return sent


cdef inline iovec io_vector(const void* data, size_t size) noexcept:
    return iovec(<void*>data, size)


cdef inline size_t wire_bytes(TLSRecords tls, size_t size) noexcept:
    """Return how much to read from a socket to get `size` bytes."""
    return size if tls is None else size + size // 512 + TLS_OVERHEAD_BYTES
