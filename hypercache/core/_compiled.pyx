# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False, infer_types=False
"""The compiled core: the table of records, its files, the commands that most requests are, and the sockets of clients.

`hypercache.store.table`, `hypercache.persist` and `hypercache.resp` have the same in Python, which is the specification: one suite
of tests holds for both.
"""

cimport cython
from cpython.bytearray cimport PyByteArray_AS_STRING
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.dict cimport PyDict_SetItem
from cpython.mem cimport PyMem_Free
from cpython.object cimport PyObject
from cpython.ref cimport Py_INCREF, Py_XDECREF
from libc.math cimport INFINITY, asin, cos, fabs, signbit, sin, sqrt
from libc.stdint cimport int8_t, int16_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc, qsort, realloc
from libc.string cimport memchr, memcmp, memcpy, memmove, memset, strlen

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Sequence
from operator import itemgetter
from os import urandom
from random import Random
from sys import intern

from hypercache.limits import AMENDED_VALUE_MIN_BYTES
from hypercache.values.dump import VERSION as _DUMP_VERSION, VERSION_MAX as _DUMP_VERSION_MAX
from hypercache.values.kinds import COMPACT_MAX_BYTES as _MOST_BYTES, COMPACT_MAX_COUNT as _MOST_COUNT, stand_in
from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.sets import Set
from hypercache.values.members import bytes_cost, drawn
from hypercache.values.sorted_sets import Row as Pairs, SortedSet
from hypercache.values.streams import ENTRY_BYTES, LAST, PENDING_BYTES, UNKNOWN, ZERO, Group as StreamGroup, Node as StreamNode, Pending, Stream, trim_limit
from hypercache.values import Encoded, compacted, decoded, dwindles, measured, type_coded, type_of

# By code.
cdef tuple _CLASSES = (None, List, Set, SortedSet, Hash, Stream)

include "hashing.pxi"
include "records.pxi"
include "nodes.pxi"
include "trees.pxi"
include "table.pxi"
include "eviction.pxi"
include "expiry.pxi"
include "flushes.pxi"
include "texts.pxi"
include "output.pxi"
include "frames.pxi"
include "frozen.pxi"
include "feeding.pxi"
include "applying.pxi"
include "requests.pxi"
include "commands.pxi"
include "shared.pxi"
include "engine.pxi"
include "strings.pxi"
include "packed.pxi"
include "rows.pxi"
include "order.pxi"
include "chunks.pxi"
include "containers.pxi"
include "collections.pxi"
include "hashes.pxi"
include "sets.pxi"
include "lists.pxi"
include "chance.pxi"
include "several.pxi"
include "combined_sets.pxi"
include "ranges.pxi"
include "sorted_sets.pxi"
include "bits.pxi"
include "glob.pxi"
include "sorting.pxi"
include "keys.pxi"
include "several_sorted_sets.pxi"
include "places.pxi"
include "long_hashes.pxi"
include "long_sets.pxi"
include "long_sorted_sets.pxi"
include "long_lists.pxi"
include "long.pxi"
include "scripts.pxi"
include "transactions.pxi"
include "streams.pxi"
include "stream_groups.pxi"
include "subcommands.pxi"
include "hyperloglogs.pxi"
include "forwarding.pxi"
include "gates.pxi"
include "door.pxi"
include "pushes.pxi"
include "durations.pxi"
include "sending.pxi"
include "seals.pxi"
include "links.pxi"
include "replicating.pxi"
include "telling.pxi"
include "agreeing.pxi"
include "layouts.pxi"
