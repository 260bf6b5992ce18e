"""Encodes the replies of FT.SEARCH and FT.INFO in the shapes of Redis 8. ``resp`` is the client's protocol version."""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.commands import array, bulk, bulks, double, integer, mapping, simple
from hypercache.search.aggregation.limits import CURSORS_MAX_COUNT
from hypercache.search.arguments import encode
from hypercache.search.limits import STEP_READ_BYTES
from hypercache.search.schema import TAG, TEXT, Field, Schema

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Mapping, Sequence

_MIB: Final = 1024 * 1024
_NO_FAILURE: Final = (b"N/A", b"N/A")
_GC_STATISTICS: Final = (
    b"bytes_collected total_ms_run total_cycles average_cycle_time_ms last_run_time_ms gc_numeric_trees_missed gc_blocks_denied"
)


class Statistics(msgspec.Struct):
    """One node's statistics of an index. The counts cover the slots that it answers for."""

    definition: bytes
    documents: int
    failures: int
    last_failure: tuple[bytes, bytes] | None  # the key and the reason
    progress: float
    used_bytes: int
    vector_bytes: int
    terms: int = 0  # the distinct words of each text field, in all slots that the node holds
    records: int = 0  # the entries of its postings, in proportion to its documents
    posting_bytes: int = 0
    cursors: int = 0
    store_cursors: int = 0  # those of all indexes


def _map(resp: int, values: Mapping[bytes, bytes]) -> bytes:
    return mapping(resp, [(simple(name), value) for name, value in values.items()])


def format_distance(distance: float) -> bytes:
    """Return a distance as the value of a field."""
    return b"%.12g" % distance


def encode_fields(resp: int, fields: Iterable[tuple[bytes, bytes]], check: Callable[[int], None]) -> Generator[None, None, bytes]:
    """Encode the fields of one document, in steps if they are many or large. ``check`` may refuse a size."""
    parts, count, size, pause = [b""], 0, 0, STEP_READ_BYTES
    for name, value in fields:
        parts.append(b"$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(name), name, len(value), value))
        count += 1
        size += len(parts[-1])
        if size > pause:
            check(size)
            pause = size + STEP_READ_BYTES
            yield
    parts[0] = b"*%d\r\n" % (2 * count) if resp == 2 else b"%%%d\r\n" % count
    return b"".join(parts)


def encode_result(resp: int, key: bytes, content: bytes, score: float | None = None) -> bytes:
    """Encode one document for `search_reply`. ``content`` is from `encode_fields`, or empty with NOCONTENT."""
    encoded_score = b"" if score is None else double(resp, score)
    if resp == 2:
        return bulk(key) + encoded_score + content
    parts = {b"id": bulk(key), b"score": encoded_score, b"extra_attributes": content, b"values": array(())}
    return _map(resp, {name: part for name, part in parts.items() if part})


def search_reply(resp: int, total: int, results: Sequence[bytes], *, has_content: bool, has_scores: bool = False) -> bytes:
    """Encode the reply to FT.SEARCH."""
    if resp == 2:
        return b"".join((b"*%d\r\n" % (1 + len(results) * (1 + has_scores + has_content)), integer(total), *results))
    start = b"%%5\r\n+attributes\r\n*0\r\n+format\r\n+STRING\r\n+results\r\n*%d\r\n" % len(results)
    return b"".join((start, *results, b"+total_results\r\n%b+warning\r\n*0\r\n" % integer(total)))


def info_reply(resp: int, name: bytes, schema: Schema, nodes: Sequence[Statistics]) -> bytes:
    """Encode the reply to FT.INFO. Structures that only Redis has are reported as 0.

    node-redis 4 reads the fields up to ``stopwords_list`` by position, in the order of RediSearch 2.2. Later fields follow them.
    """
    failures, progress = integer(sum(each.failures for each in nodes)), min(each.progress for each in nodes)
    failed_key, reason = next((each.last_failure for each in nodes if each.last_failure), _NO_FAILURE)
    errors = {b"indexing failures": failures, b"last indexing error": bulk(reason), b"last indexing error key": bulk(failed_key)}
    cursors, zero = integer(sum(each.store_cursors for each in nodes)), double(resp, 0)
    cursor_counts = {
        b"global_idle": cursors,
        b"global_total": cursors,
        b"index_capacity": integer(CURSORS_MAX_COUNT * len(nodes)),
        b"index_total": integer(sum(each.cursors for each in nodes)),
    }
    values = {
        b"index_name": bulk(name),
        b"index_options": array([simple(option.encode()) for option in schema.options]),
        b"index_definition": _definition(resp, schema),
        b"attributes": array([_attribute(resp, field) for field in schema.fields.values()]),
        **_sizes(resp, nodes),
        b"hash_indexing_failures": failures,
        b"indexing": integer(progress < 1),
        b"percent_indexed": double(resp, progress),
        b"gc_stats": _map(resp, dict.fromkeys(_GC_STATISTICS.split(), zero)),
        b"cursor_stats": _map(resp, cursor_counts),
    }
    if schema.declared_stop_words is not None:
        values[b"stopwords_list"] = bulks(sorted(map(encode, schema.declared_stop_words)))
    values |= {
        b"cleaning": integer(0),
        **dict.fromkeys((b"tag_overhead_sz_mb", b"text_overhead_sz_mb", b"geoshapes_sz_mb", b"total_indexing_time"), zero),
        b"total_index_memory_sz_mb": double(resp, sum(each.used_bytes for each in nodes) / _MIB),
        b"number_of_uses": integer(0),
        b"dialect_stats": _map(resp, {b"dialect_%d" % number: integer(0) for number in range(1, 5)}),
        b"Index Errors": _map(resp, errors),
        b"field statistics": array([_map(resp, _names(field)) for field in schema.fields.values()]),
    }
    return _map(resp, values)


def _definition(resp: int, schema: Schema) -> bytes:
    values = {b"key_type": simple(b"JSON" if schema.is_json else b"HASH"), b"prefixes": bulks(schema.prefixes)}
    if schema.language is not None:
        values[b"default_language"] = simple(schema.language.encode())
    return _map(resp, {**values, b"default_score": double(resp, schema.score)})


def _sizes(resp: int, nodes: Sequence[Statistics]) -> dict[bytes, bytes]:
    documents, records = sum(each.documents for each in nodes), sum(each.records for each in nodes)
    postings, vectors = sum(each.posting_bytes for each in nodes), sum(each.vector_bytes for each in nodes)
    zero = double(resp, 0)
    return {
        b"num_docs": integer(documents),
        b"max_doc_id": integer(documents),
        b"num_terms": integer(max(each.terms for each in nodes)),
        b"num_records": integer(records),
        b"inverted_sz_mb": double(resp, postings / _MIB),
        b"vector_index_sz_mb": double(resp, vectors / _MIB),
        b"total_inverted_index_blocks": integer(0),
        b"offset_vectors_sz_mb": zero,
        b"doc_table_size_mb": double(resp, (sum(each.used_bytes for each in nodes) - postings - vectors) / _MIB),
        b"sortable_values_size_mb": zero,
        b"key_table_size_mb": zero,
        b"records_per_doc_avg": double(resp, documents and records / documents),
        b"bytes_per_record_avg": double(resp, records and postings / records),
        b"offsets_per_term_avg": zero,
        b"offset_bits_per_record_avg": zero,
    }


def _names(field: Field) -> dict[bytes, bytes]:
    return {b"identifier": bulk(field.identifier), b"attribute": bulk(field.name)}


def _attribute(resp: int, field: Field) -> bytes:
    values = {**_names(field), b"type": simple(field.type.encode())}
    if field.type == TAG:
        values[b"SEPARATOR"] = bulk(encode(field.separator))
    elif field.type == TEXT:
        values[b"WEIGHT"] = double(resp, field.weight)
    elif (vector := field.vector) is not None:
        values[b"algorithm"] = simple(vector.algorithm.encode())
        values[b"data_type"] = simple(vector.data_type.encode())
        values[b"dim"] = integer(vector.dimensions)
        values[b"distance_metric"] = simple(vector.metric.encode())
        if vector.algorithm == "HNSW":
            values |= {b"M": integer(vector.m), b"ef_construction": integer(vector.ef_construction)}
    flags = [simple(flag.encode()) for flag in field.flags]
    if resp == 2:
        return array([*(part for name, value in values.items() for part in (simple(name), value)), *flags])
    return _map(resp, {**values, b"flags": array(flags)})
