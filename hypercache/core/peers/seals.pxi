# Signs and verifies seals in place. `hypercache.wire.seals` is the Python equivalent; it also owns the keys and handles all errors.

cdef enum:
    SEAL = 0x0A
    SIGNATURE_BYTES = 16
    # Flags, number of bytes covered, signature.
    SEAL_PAYLOAD_BYTES = 5 + SIGNATURE_BYTES
    SEAL_BYTES = FRAME_HEAD_BYTES + SEAL_PAYLOAD_BYTES
    SIGNATURE_OFFSET = SEAL_BYTES - SIGNATURE_BYTES


cdef bytes nonce_of(uint64_t sequence):
    cdef uint8_t[12] nonce
    hc_put32(nonce, 0)
    hc_put64(nonce + 4, sequence)
    return PyBytes_FromStringAndSize(<char*>nonce, sizeof(nonce))


cdef void write_seal(uint8_t* ptr, uint32_t covered, const char* signature) noexcept:
    hc_put32(ptr, MAGIC)
    ptr[4], ptr[5], ptr[FRAME_HEAD_BYTES] = EXTENDED, SEAL, 0
    hc_put32(ptr + 6, SEAL_PAYLOAD_BYTES)
    hc_put32(ptr + FRAME_HEAD_BYTES + 1, covered)
    memcpy(ptr + SIGNATURE_OFFSET, signature, SIGNATURE_BYTES)
    hc_put32(ptr + 10, hc_crc32(ptr + FRAME_HEAD_BYTES, SEAL_PAYLOAD_BYTES))


cdef int sign_frames(sealer, const char* frames, size_t size, uint8_t* seal) except -1:
    """Write the next seal, for frames of at most `sealer.most` bytes."""
    cdef uint64_t sequence = sealer.sequence
    cdef bytes signature
    sealer.sequence = sequence + 1
    signature = sealer.sign(nonce_of(sequence), b"", PyMemoryView_FromMemory(<char*>frames, size, PyBUF_READ))
    write_seal(seal, <uint32_t>size, PyBytes_AS_STRING(signature))
    return 0


cdef int verify_seal(unsealer, const char* data, size_t size, size_t* total) except -2:
    """Verify the seal at the start of some input. Return PARSE_COMPLETE, PARSE_INCOMPLETE or PARSE_UNUSUAL.

    ``total`` is set to the size of the seal and its frames, or to 0 if that is not known yet.
    """
    cdef uint8_t[SEAL_BYTES] expected
    cdef size_t covered
    cdef uint64_t sequence
    total[0] = 0
    if size < SEAL_BYTES:
        return PARSE_INCOMPLETE
    covered = hc_u32(<const uint8_t*>data + FRAME_HEAD_BYTES + 1)
    write_seal(expected, <uint32_t>covered, data + SIGNATURE_OFFSET)
    if memcmp(expected, data, SEAL_BYTES) or covered > <size_t>unsealer.most:
        return PARSE_UNUSUAL
    total[0] = SEAL_BYTES + covered
    if size < total[0]:
        return PARSE_INCOMPLETE
    sequence = unsealer.sequence
    signature = PyBytes_FromStringAndSize(data + SIGNATURE_OFFSET, SIGNATURE_BYTES)
    try:
        unsealer.verify(nonce_of(sequence), signature, PyMemoryView_FromMemory(<char*>data + SEAL_BYTES, covered, PyBUF_READ))
    except Exception:
        return PARSE_UNUSUAL
    unsealer.sequence = sequence + 1
    return PARSE_COMPLETE


cdef int receive_sealed(PeerConnection conn, char* data, size_t size, int64_t now_ms) except -1:
    """Verify and process the buffered input and then `data`, which is overwritten. Buffer an incomplete seal."""
    cdef OutputBuffer buffered = OutputBuffer(NULL, 0, 0)
    cdef size_t pos
    cdef int status = PARSE_UNUSUAL
    unsealer = conn.unsealer
    if unsealer.held:
        # Python did the last read. It has taken what was buffered here.
        append_input(&conn.unverified, PyByteArray_AS_STRING(unsealer.held), len(unsealer.held), 0)
        unsealer.held.clear()
    cdef bint was_buffered = conn.unverified.size > 0
    if was_buffered:
        append_input(&conn.unverified, data, size, 0)
        # Detached, so that Python cannot take the buffer while its frames are handled.
        buffered, conn.unverified = conn.unverified, buffered
        data, size = buffered.ptr, buffered.size
    try:
        conn.fast_path_only = True
        pos = receive_verified(conn, data, size, now_ms, &status) if unsealer.error is None else 0
        if status == PARSE_UNUSUAL:
            # Python reports the error.
            conn.peer.dataReceived(PyBytes_FromStringAndSize(data + pos, size - pos))
            conn.fast_path_only = False
            return 0
        if was_buffered and not pos:
            release_input(&conn.unverified)
            buffered, conn.unverified = conn.unverified, buffered
        else:
            append_input(&conn.unverified, data + pos, size - pos, conn.seal_size)
    finally:
        free(buffered.ptr)
    if (was_buffered or pos < size) and not conn.peer.ended:
        conn.peer.last_received = conn.seconds()
        conn.peer.note_unfinished(
            size - pos + conn.partial.size + conn.peer.decoder.pending_bytes, conn.seal_size, progress=pos > 0
        )
    return 0


cdef size_t receive_verified(PeerConnection conn, char* data, size_t size, int64_t now_ms, int* status) except? 0xFFFFFFFF:
    """Process the frames of the leading valid seals. Return the offset of the rest, and set `status` as `verify_seal` does for it.

    The frames of small seals are moved together, so that their responses share a write.
    """
    cdef size_t pos = 0, begin = 0, verified = 0, total = 0
    cdef bint fast_path_only = True
    while True:
        status[0] = verify_seal(conn.unsealer, data + pos, size - pos, &total)
        if verified and (status[0] != PARSE_COMPLETE or total >= LARGE_DATA_BYTES):
            conn.receive(data + begin, verified, now_ms)
            fast_path_only, verified = fast_path_only and conn.fast_path_only, 0
        if status[0] != PARSE_COMPLETE:
            break
        if verified:
            memmove(data + begin + verified, data + pos + SEAL_BYTES, total - SEAL_BYTES)
        else:
            begin = pos + SEAL_BYTES
        verified += total - SEAL_BYTES
        pos += total
    conn.fast_path_only, conn.seal_size = fast_path_only, total
    return pos
