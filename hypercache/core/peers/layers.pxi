# Frame layers on the compiled path. The core splits, checks and encodes frames, and calls the link's stack of layers once per read
# and once per write. It knows no layer by name: signing, compression, rate limits and plug-ins all use `IFrameLayer`.
#
#   socket -> seals -> `receive_through_layers` -> layers -> `handle_layer_output` -> `PeerConnection.handle`, or Python
#   socket <- seals <- `encode_layer_output`    <- layers <- `split_frames`        <- `Sender.out`

from hypercache.errors import WireError


cdef list split_frames(const char* data, size_t size):
    """Convert frames that this node has encoded to (type, payload) pairs."""
    cdef list frames = []
    cdef size_t pos = 0, length
    while pos < size:
        length = hc_u32(<const uint8_t*>data + pos + 6)
        frames.append((<uint8_t>data[pos + 5], PyBytes_FromStringAndSize(data + pos + FRAME_HEAD_BYTES, length)))
        pos += FRAME_HEAD_BYTES + length
    return frames


def join_frames(list frames not None):
    """Like `hypercache.net.peers.write_queue.encode_frames`, for (type, payload) pairs. Return None if there is anything else."""
    cdef size_t total = 0, size
    cdef uint8_t* ptr
    for frame in frames:
        if type(frame) is not tuple or len(<tuple>frame) != 2 or type((<tuple>frame)[1]) is not bytes:
            return None
        total += FRAME_HEAD_BYTES + PyBytes_GET_SIZE((<tuple>frame)[1])
    data = PyBytes_FromStringAndSize(NULL, total)
    ptr = <uint8_t*>PyBytes_AS_STRING(data)
    for kind, payload in frames:
        size = PyBytes_GET_SIZE(payload)
        put_frame(ptr, kind, PyBytes_AS_STRING(payload), size)
        ptr += FRAME_HEAD_BYTES + size
    return data


cdef inline int put_frame(uint8_t* ptr, uint8_t kind, const char* payload, size_t size) except -1:
    hc_put32(ptr, MAGIC)
    ptr[4], ptr[5] = EXTENDED, kind
    hc_put32(ptr + 6, <uint32_t>size)
    memcpy(ptr + FRAME_HEAD_BYTES, payload, size)
    hc_put32(ptr + 10, <uint32_t>crc32_of(ptr + FRAME_HEAD_BYTES, size))
    return 0


cdef int encode_layer_output(list frames, OutputBuffer* out) except -1:
    """Append the frames that the lowest layer passed down (`hypercache.net.peers.write_queue.encode_frames`)."""
    cdef uint8_t kind
    cdef bytes payload
    cdef size_t size
    for kind, data in frames:
        payload = data if type(data) is bytes else bytes(memoryview(data))
        size = PyBytes_GET_SIZE(payload)
        put_frame(<uint8_t*>reserve(out, FRAME_HEAD_BYTES + size), kind, PyBytes_AS_STRING(payload), size)
        out.size += FRAME_HEAD_BYTES + size
    return 0


cdef size_t receive_through_layers(PeerConnection conn, const char* data, size_t size) except? 0xFFFFFFFF:
    """Pass all complete frames to the lowest layer. Return the offset of the first incomplete one."""
    cdef Frame frame
    cdef list frames = []
    cdef size_t pos = 0
    cdef int status = PARSE_COMPLETE
    while pos < size:
        status = conn.read_header(data + pos, size - pos, &frame)
        if status != PARSE_COMPLETE or not has_valid_checksum(data + pos, &frame):
            break
        frames.append((frame.type, PyBytes_FromStringAndSize(data + pos + FRAME_HEAD_BYTES, frame.length - FRAME_HEAD_BYTES)))
        pos += frame.length
    if frames:
        first_type = frames[0][0]
        conn.in_layers = True
        try:
            conn.layers.receive(frames)
        except WireError as error:
            # The responses to the earlier frames precede the error.
            conn.settle()
            conn.fast_path_only = False
            conn.peer.layers_failed(error, first_type)
        finally:
            conn.in_layers = False
        conn.settle()
    if pos == size or conn.peer.ended:
        return size
    if status == PARSE_INCOMPLETE:
        conn.needed = frame.length
        return pos
    conn.pass_to_python(data + pos, size - pos)
    return size


cdef int handle_layer_output(PeerConnection conn, list frames) except -1:
    """Handle the frames that the highest layer passed up. Those without a fast path go to Python, in order."""
    cdef Frame frame
    cdef Py_ssize_t pos = 0, begin
    cdef bint is_enabled = conn.is_receiving()
    conn.since_ns = monotonic_ns()
    while is_enabled and pos < len(frames) and not conn.peer.ended:
        # `frame` points into this item.
        item = frames[pos]
        begin = pos
        pos += 1
        if parse_layer_output(conn, item, &frame) and conn.handle_and_count(&frame):
            continue
        while pos < len(frames) and not parse_layer_output(conn, frames[pos], &frame):
            pos += 1
        pass_frames_to_python(conn, frames[begin:pos])
        is_enabled = conn.is_receiving()
    if pos < len(frames):
        pass_frames_to_python(conn, frames[pos:])
    return 0


cdef bint parse_layer_output(PeerConnection conn, item, Frame* frame) except -1:
    """Parse an item that a layer passed up. Return False unless it is a frame of a type that has a fast path."""
    if type(item) is not tuple or len(<tuple>item) != 2:
        return False
    kind, payload = <tuple>item
    if type(payload) is not bytes or not 0 <= <long>kind <= 255:
        return False
    frame.type = <uint8_t>kind
    if not conn.has_fast_path(frame.type) or not 0 < <size_t>PyBytes_GET_SIZE(payload) <= conn.longest[frame.type]:
        return False
    return conn.read_payload(<const uint8_t*>PyBytes_AS_STRING(payload), PyBytes_GET_SIZE(payload), frame)


cdef int pass_frames_to_python(PeerConnection conn, list frames) except -1:
    conn.settle()
    conn.fast_path_only = conn.fast_path_enabled = False
    conn.peer.receive_frames(frames)
    conn.since_ns = monotonic_ns()
    return 0
