# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False, infer_types=False
"""The compiled core: the record table, the log format, the most common commands, and the client and peer fast paths.

It hands errors and rare cases to the Python code in `hypercache.resp`, `hypercache.persistence` and `hypercache.net`.
"""

cimport cython
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_GET_SIZE
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_AsString, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.dict cimport PyDict_SetItem
from cpython.list cimport PyList_GET_ITEM
from cpython.mem cimport PyMem_Free
from cpython.object cimport Py_TYPE, PyObject, PyTypeObject
from cpython.ref cimport Py_INCREF, Py_XDECREF
from cpython.set cimport PySet_GET_SIZE
from libc.math cimport INFINITY, asin, cos, fabs, signbit, sin, sqrt
from libc.stdint cimport int8_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc, qsort, realloc
from libc.string cimport memchr, memcmp, memcpy, memmove, memset, strlen

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Mapping, Sequence
from functools import partial
from heapq import heappop, heappush
from operator import itemgetter
from os import getenv, urandom
from random import Random
from sys import intern
from weakref import ref as weak_reference

from msgspec.msgpack import encode as to_msgpack

from hypercache.core.handlers import (
    CommandFastPath,
    ImmediateFastPath,
    PublishFastPath,
    RaftFastPath,
    ReplicationFastPath,
)
from hypercache.limits import CHANGED_KEY_BYTES, DELTA_VALUE_MIN_BYTES, WORK_AT_ONCE_BYTES
from hypercache.limits import KEY_TAGS_MAX_COUNT as _KEY_TAGS_MAX_COUNT, TAG_MAX_BYTES as _TAG_MAX_BYTES
from hypercache.values.rdb import VALKEY_VERSION as _DUMP_VALKEY_VERSION, VERSION as _DUMP_VERSION, VERSION_MAX as _DUMP_VERSION_MAX
from hypercache.values.registry import COMPACT_MAX_BYTES as _MOST_BYTES, COMPACT_MAX_COUNT as _MOST_COUNT, stand_in
from hypercache.values.expiring_hashes import EXPIRING_HASH, ExpiringHash, use_deadline_order
from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.sets import Set
from hypercache.values.members import bytes_cost, drawn
from hypercache.values.sorted_sets import Row as Pairs, SortedSet
from hypercache.values.streams import ENTRY_BYTES, LAST, PENDING_BYTES, UNKNOWN, ZERO
from hypercache.values.streams import ExactNode, Pending, Stream, id_after, id_before, trim_limit
from hypercache.values.tags import TAGGED as _TAGGED, Tagged
from hypercache.values import Encoded, compacted, decoded, free_step, measured, type_coded, type_name_of, type_of

# Indexed by type code.
cdef tuple _CLASSES = (None, List, Set, SortedSet, Hash, Stream)

include "memory/segments.pxi"
include "memory/slabs.pxi"
include "memory/heap_trim.pxi"
include "table/hash.pxi"
include "table/record.pxi"
include "table/index.pxi"
include "table/index_walk.pxi"
include "table/s3fifo.pxi"
include "table/changed_keys.pxi"
include "table/digests.pxi"
include "table/table.pxi"
include "table/write.pxi"
include "table/eviction.pxi"
include "table/expiry.pxi"
include "table/lazy_flush.pxi"
include "table/tags.pxi"
include "commands/bit_kernels.pxi"
include "engine/reply_buffer.pxi"
include "engine/parser.pxi"
include "table/operation_log.pxi"
include "table/log_format.pxi"
include "table/snapshot.pxi"
include "peers/record_encoder.pxi"
include "peers/record_apply.pxi"
include "engine/opcodes.pxi"
include "engine/arguments.pxi"
include "engine/shared.pxi"
include "engine/engine.pxi"
include "commands/strings.pxi"
include "commands/fill_leases.pxi"
include "encodings/packed.pxi"
include "encodings/dict.pxi"
include "table/tag_index.pxi"
include "encodings/score_index.pxi"
include "encodings/chunk_list.pxi"
include "encodings/packed_to_python.pxi"
include "commands/packed/dispatch.pxi"
include "commands/packed/hashes.pxi"
include "commands/packed/sets.pxi"
include "commands/packed/lists.pxi"
include "commands/random_members.pxi"
include "commands/multi_key.pxi"
include "commands/set_algebra.pxi"
include "encodings/doubles.pxi"
include "commands/scores.pxi"
include "commands/zset_ranges.pxi"
include "commands/packed/sorted_sets.pxi"
include "commands/bitmaps.pxi"
include "commands/bit_reads.pxi"
include "commands/glob.pxi"
include "commands/sort.pxi"
include "commands/keys.pxi"
include "commands/zset_algebra.pxi"
include "commands/geo.pxi"
include "commands/large/hashes.pxi"
include "commands/large/sets.pxi"
include "commands/large/sorted_sets.pxi"
include "commands/large/lists.pxi"
include "commands/large/expiring_hashes.pxi"
include "encodings/deadline_order.pxi"
include "encodings/hash_fields.pxi"
include "commands/field_expiry.pxi"
include "commands/large/dispatch.pxi"
include "commands/large/decoding.pxi"
include "table/tombstones.pxi"
include "table/restamp.pxi"
include "memory/defragmentation.pxi"
include "encodings/listpack.pxi"
include "encodings/rdb_encoder.pxi"
include "encodings/rdb_decoder.pxi"
include "encodings/rdb_streams.pxi"
include "commands/dump.pxi"
include "commands/rdb_file.pxi"
include "engine/scripts.pxi"
include "engine/lua_json.pxi"
include "engine/lua_library.pxi"
include "engine/transactions.pxi"
include "commands/streams.pxi"
include "commands/stream_groups.pxi"
include "commands/subcommands.pxi"
include "commands/hyperloglog.pxi"
include "commands/large/strings.pxi"
include "commands/replay.pxi"
include "engine/forwarding.pxi"
include "engine/atomic_forwarding.pxi"
include "engine/reply_barrier.pxi"
include "engine/wait.pxi"
include "engine/allocations.pxi"
include "engine/blocking.pxi"
include "engine/sources.pxi"
include "engine/tls.pxi"
include "engine/system_clocks.pxi"
include "engine/output_gate.pxi"
include "engine/reply_dependencies.pxi"
include "engine/held_replies.pxi"
include "engine/client_connection.pxi"
include "engine/event_loop.pxi"
include "engine/cycle_clock.pxi"
include "engine/glob_set.pxi"
include "engine/pubsub.pxi"
include "engine/default_ttl.pxi"
include "engine/key_events.pxi"
include "engine/permissions.pxi"
include "engine/tracking.pxi"
include "engine/replica_reads.pxi"
include "peers/histogram.pxi"
include "peers/sender.pxi"
include "peers/seals.pxi"
include "peers/recent_replies.pxi"
include "peers/receiver.pxi"
include "peers/layers.pxi"
include "peers/change_receiver.pxi"
include "peers/deltas.pxi"
include "peers/change_sender.pxi"
include "peers/commits.pxi"
include "peers/raft.pxi"
include "peers/pending_response.pxi"
include "peers/codec.pxi"
include "peers/subscriptions.pxi"
include "peers/busy_sender.pxi"
