"""Fuzz targets for the parsers of the search plug-in: ``python -m tests.fuzz.search TARGET [libFuzzer options]``.

An input is a list of arguments, separated by line feeds. It is either refused with a CommandError, or works.
"""

import contextlib
import struct
import sys
from functools import cache
from typing import Any

FIELDS = b"t TEXT INDEXEMPTY u TEXT g TAG INDEXMISSING INDEXEMPTY n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
FIELDS += b" at GEO"
ONE = struct.pack("<f", 1)
HASHES = [
    {b"t": b"a b\\.c dd", b"g": b"x,y z", b"n": b"1", b"v": ONE, b"at": b"1,2"},
    {b"t": b"", b"u": b"\xff dd", b"g": b"", b"n": b"inf"},
    {b"o": b""},
]
DOCUMENT = b'{"t":"a b","g":["x",true,null],"n":[1,2.5],"v":[[1],[2]],"o":{"p":{}}}'
SEEDS = {
    "queries": [
        b'@t|u:(a | -"b c") d* *d @g:{x | y\\ z | *z* | "" | $p}\nDIALECT\n2',
        b"(@n:[(1 +inf] | @n<=$p) ismissing(@g)\nSORTBY\nt\nDESC\nLIMIT\n1\n2\nRETURN\n3\nt\nAS\nx",
        b"(-@t:'')=>[KNN $p @v $v EF_RUNTIME 1 AS d]=>{$epsilon: 1}\nSORTBY\nd",
        b"@v:[VECTOR_RANGE 1 $v]=>{$yield_distance_as: d; $epsilon: 2} *",
        b"~%%d%% (w'?*d*' | %$p% | *$p* | \"b\"*)=>{$weight: 2; $slop: -1} | @g:{w'y?\\*' | *\"y \"* | y $p}\nDIALECT\n2",
        b"@t:'d* , -1' | \"b\\.c dd\" | @at:[1 $p 5 km]\nFILTER\nn\n(0\ninf\nGEOFILTER\nat\n1\n2\n3\nmi\nINFIELDS\n1\nt",
    ],
    "expressions": [
        b"(@n + 1.5e1) * -2 ^ @x % 3 >= $p || !exists(@no) && @s != 'a\\'b' && @l == null",
        b'case(startswith(upper(@s), "A"), substr(@s, -1, inf), format("%s%%", split(@s, ",", " "), log(@x)))',
        b"parsetime(timefmt(month(@n), '%F %s'), '%F %z') < geodistance('1,2', @n, floor(sqrt(@x)))",
    ],
    "aggregations": [
        b"LOAD 4 @__key o AS p APPLY split(@g) AS l FILTER @n>0||1 SORTBY 3 @t DESC @n MAX 2 LIMIT 0 5".replace(b" ", b"\n"),
        b"ADDSCORES GROUPBY 2 @g @__score REDUCE STDDEV 1 @n REDUCE FIRST_VALUE 4 @t BY @n DESC AS f".replace(b" ", b"\n"),
        b"LOAD * GROUPBY 0 REDUCE QUANTILE 2 n 0.5 REDUCE TOLIST 1 v AS l GROUPBY 1 @l REDUCE MIN 1 l".replace(b" ", b"\n"),
    ],
    "schemas": [
        b"\n".join([b"PREFIX", b"1", b"k", b"STOPWORDS", b"1", b"a", b"SCORE", b"1", b"SCHEMA", *FIELDS.split()]),
        b"ON JSON SCHEMA $.g[*] AS g TAG SEPARATOR | SORTABLE $..n NUMERIC NOINDEX $.t TEXT WEIGHT 2".replace(b" ", b"\n"),
        b"ON JSON SCHEMA $.v VECTOR HNSW 8 TYPE FLOAT64 DIM 1 DISTANCE_METRIC COSINE M 2".replace(b" ", b"\n"),
    ],
}


def filled(arguments: list[bytes]) -> Any:
    from hypercache.search.index import Index
    from hypercache.search.schema import decode_definition, encode_definition

    index = Index(decode_definition(encode_definition(arguments)))
    for number, content in enumerate([DOCUMENT, b"[", b"1"] if index.schema.is_json else HASHES):
        list(index.update(b"%d" % number, content))
    return index


@cache
def queried() -> Any:
    return filled([b"SCHEMA", *FIELDS.split()])


def queries(data: bytes) -> None:
    """The index finds as many documents as a test of each one."""
    from hypercache.errors import CommandError
    from hypercache.search.execution import Search, merge
    from hypercache.search.query_parser import parse_query
    from hypercache.search.request import parse_request

    index = queried()
    try:
        request = parse_request([b"idx", *data.split(b"\n"), b"PARAMS", b"4", b"v", ONE, b"p", b"2"], 2)
        query = parse_query(index.schema, request)
        steps = Search(index, request, query).run(None)
    except CommandError as error:
        error.line.encode("utf-8", "surrogateescape")
        return
    try:
        while True:
            next(steps)
    except StopIteration as end:
        total, _ = merge(request, [end.value])
    assert query.nearest or total == len(query.condition.select(list(index.documents.values())))


def schemas(data: bytes) -> None:
    """An accepted schema indexes documents, removes them without a trace, and can be described."""
    from hypercache.errors import CommandError
    from hypercache.search.replies import Statistics, info_reply

    with contextlib.suppress(CommandError):
        index = filled(data.split(b"\n"))
        for key in (b"0", b"1", b"2"):
            list(index.update(key, None))
        assert index.used_bytes == 0
        info_reply(2, b"idx", index.schema, [Statistics(b"", 0, 0, None, 1.0, 0, 0)])


def expressions(data: bytes) -> None:
    """An accepted expression gives a value that can be sorted and sent to another node."""
    import msgspec

    from hypercache.errors import CommandError
    from hypercache.search.aggregation.expressions import compile_expression
    from hypercache.search.aggregation.values import Value, sort_key
    from hypercache.search.aggregation.workspace import Budget

    for number in (7.0, -1e300, float("inf"), float("nan")):
        try:
            row: Any = {b"n": number, b"x": -number, b"s": b"a,\xff\0", b"l": (b"a", 1.0)}
            value = compile_expression(data, {b"p": b"2"}, Budget()).evaluate(row)
        except CommandError as error:
            error.line.encode("utf-8", "surrogateescape")
            return
        assert sort_key(msgspec.msgpack.decode(msgspec.msgpack.encode(value), type=Value)) == sort_key(value)


def aggregations(data: bytes) -> None:
    """Accepted steps run on rows with any values."""
    from hypercache.errors import CommandError
    from hypercache.search.aggregation.plan import parse_aggregation
    from hypercache.search.aggregation.steps import Part, combine, encode_rows
    from hypercache.search.aggregation.values import Row
    from hypercache.search.aggregation.workspace import Budget

    def parts_and_result() -> Any:
        plan = parse_aggregation([b"idx", b"*", *data.split(b"\n")], 2)
        values: Any = [1.5, float("inf"), float("nan"), b"a,\xff", b"2", None, (b"a", 1.0), ()]
        rows = [Row(b"%d" % number, dict.fromkeys(plan.inputs, value)) for number, value in enumerate(values)]
        chunks = yield from encode_rows(rows, Budget())
        yield from combine(plan, [Part((), chunks, neighbors=len(values))], Budget())

    with contextlib.suppress(CommandError):
        list(parts_and_result())


TARGETS = {"queries": queries, "schemas": schemas, "expressions": expressions, "aggregations": aggregations}

if __name__ == "__main__":
    import atheris

    with atheris.instrument_imports(include=["hypercache.search"]):
        import hypercache.search.aggregation.commands  # noqa: F401
    atheris.Setup([sys.argv[0], *sys.argv[2:]], TARGETS[sys.argv[1]])
    atheris.Fuzz()
