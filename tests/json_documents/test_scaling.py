"""Ten times the arguments, paths, matches or values cost about ten times the work."""

import json

import pytest

from hypercache.json_documents import documents, selectors
from tests.filters.clients import counted_calls
from tests.json_documents.clients import JSONClient


def each(count: int, *words: str) -> list[str]:
    return [word.replace("#", str(number)) for number in range(count) for word in words]


REQUESTS = {
    "GET with paths": lambda n: ["GET", "k", *each(n, "$.o.m#.n")],
    "GET with filters": lambda n: ["GET", "k", *each(n, "$.o.m#.list[?(@ > $.a[0])]", "$.o.m#..n")],
    "GET with indexes": lambda n: ["GET", "k", f"$.a[{','.join(each(n, '#'))}]"],
    "GET with INDENT": lambda n: ["GET", "k", "INDENT", " ", "$..*"],
    "MGET": lambda n: ["MGET", *each(n, "small"), "$[0]"],
    "MSET of members": lambda n: ["MSET", *each(n, "k", "$.o.new#", '"a value"')],
    "MSET of elements": lambda n: ["MSET", *each(n, "k", "$.o.m#.list[?(@ >= 0)]", "[1]")],
    "MSET of keys": lambda n: ["MSET", *each(n, "k#", "$", "[1]")],
    "MERGE of members": lambda n: ["MERGE", "k", "$.o", json.dumps({key: {"n": None, "x": 1} for key in each(n, "m#")})],
    "ARRAPPEND of values": lambda n: ["ARRAPPEND", "k", "$.a", *each(n, "#")],
    "ARRINSERT of values": lambda n: ["ARRINSERT", "k", "$.a", 0, *each(n, "#")],
}
CONDITIONS = ["@ == $.b[*]", "$.b[*] < @", "@ >= $..missing", "$.b[*]", "$.a[*] == $.b[*]", "$.o == $.o", "$.o.*.s =~ 'z'"]
REQUESTS |= {condition: lambda n, text=condition: ["GET", "k", f"$.a[?({text})]"] for condition in CONDITIONS}
WITH_MATCHES = """
    SET k $.o.*.n 1|MERGE k $.o.* {"x":1}|DEL k $..n|DEL k $.a[::2]|CLEAR k $.o.*|TOGGLE k $..*|NUMINCRBY k $..* 1
    NUMMULTBY k $..* 2|NUMPOWBY k $..* 2|STRAPPEND k $..* "x"|STRLEN k $..*|ARRAPPEND k $..* 1|ARRINSERT k $..* 0 1|ARRPOP k $..*
    ARRTRIM k $..* 1 2|ARRINDEX k $..* -1|ARRLEN k $..*|OBJKEYS k $..*|OBJLEN k $..*|TYPE k $..*|RESP k $..*
    DEBUG MEMORY k $..*
"""
REQUESTS |= {
    line: lambda n, line=line: line.split() for row in WITH_MATCHES.strip().splitlines() for line in row.strip().split("|")
}


def work_of(name: str, count: int, monkeypatch: pytest.MonkeyPatch) -> tuple[int, int]:
    """Return the number of function calls, and the bytes that are decoded or encoded."""
    members = {f"m{number}": {"n": number, "list": [number], "s": "text", "b": True} for number in range(count)}
    client = JSONClient(json.dumps({"o": members, "a": list(range(count)), "b": list(range(count, 2 * count))}))
    client.call("JSON.SET", "small", "$", "[1]")
    command, *arguments = REQUESTS[name](count)
    sizes = []
    decode_level, decode_document, encode_value = selectors.decode_level, selectors.decode_document, documents.encode_value
    with monkeypatch.context() as patch:
        patch.setattr(selectors, "decode_level", lambda text: sizes.append(len(text)) or decode_level(text))
        patch.setattr(selectors, "decode_document", lambda text: sizes.append(len(text)) or decode_document(text))
        patch.setattr(documents, "encode_value", lambda value: sizes.append(len(text := encode_value(value))) or text)
        reply, calls = counted_calls(lambda: client.run(f"JSON.{command}", *arguments))
    assert not reply.startswith(b"-"), reply
    return calls, sum(sizes)


@pytest.mark.parametrize("name", REQUESTS)
def test_work_is_linear(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    (few_calls, few_bytes), (calls, size) = work_of(name, 20, monkeypatch), work_of(name, 200, monkeypatch)
    assert calls <= 12 * few_calls
    # The numbers get longer too.
    assert size <= 16 * few_bytes
