# Signs and verifies seals in place. `hypercache.wire.seals` is the Python equivalent; it also owns the keys and handles all errors.

cdef enum:
    SEAL = 0x0A
    SIGNATURE_BYTES = 16
    # Flags, number of bytes covered, signature.
    SEAL_PAYLOAD_BYTES = 5 + SIGNATURE_BYTES
    SEAL_BYTES = FRAME_HEAD_BYTES + SEAL_PAYLOAD_BYTES
    SIGNATURE_AT = SEAL_BYTES - SIGNATURE_BYTES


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
    memcpy(ptr + SIGNATURE_AT, signature, SIGNATURE_BYTES)
    hc_put32(ptr + 10, hc_crc32(ptr + FRAME_HEAD_BYTES, SEAL_PAYLOAD_BYTES))


cdef bint put_seal(sealer, OutputBuffer* out) except -1:
    """Prepend a seal to the buffered frames. Return False if they are too large for one seal."""
    cdef uint64_t sequence = sealer.sequence
    cdef bytes signature
    if out.size > <size_t>sealer.most:
        return False
    reserve(out, SEAL_BYTES)
    sealer.sequence = sequence + 1
    signature = sealer.sign(nonce_of(sequence), b"", PyMemoryView_FromMemory(out.ptr, out.size, PyBUF_READ))
    memmove(out.ptr + SEAL_BYTES, out.ptr, out.size)
    write_seal(<uint8_t*>out.ptr, <uint32_t>out.size, PyBytes_AS_STRING(signature))
    out.size += SEAL_BYTES
    return True


cdef size_t open_seals(unsealer, char* data, size_t size, size_t* verified) except? 0xFFFFFFFF:
    """Verify the leading complete and valid seals of a read. Return the offset of the rest.

    Their frames are moved to the front, and ``verified`` is set to the size of those frames.
    """
    cdef uint8_t[SEAL_BYTES] expected
    cdef size_t pos = 0, covered
    cdef uint64_t sequence
    verified[0] = 0
    if unsealer.held or unsealer.fault is not None:
        return 0
    while size - pos >= SEAL_BYTES:
        covered = hc_u32(<uint8_t*>data + pos + FRAME_HEAD_BYTES + 1)
        write_seal(expected, <uint32_t>covered, data + pos + SIGNATURE_AT)
        if memcmp(expected, data + pos, SEAL_BYTES) or covered > size - pos - SEAL_BYTES or covered > <size_t>unsealer.most:
            break
        sequence = unsealer.sequence
        signature = PyBytes_FromStringAndSize(data + pos + SIGNATURE_AT, SIGNATURE_BYTES)
        try:
            unsealer.verify(nonce_of(sequence), signature, PyMemoryView_FromMemory(data + pos + SEAL_BYTES, covered, PyBUF_READ))
        except Exception:
            break
        unsealer.sequence = sequence + 1
        memmove(data + verified[0], data + pos + SEAL_BYTES, covered)
        verified[0] += covered
        pos += SEAL_BYTES + covered
    return pos
