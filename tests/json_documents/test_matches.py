"""Nested and repeated matches of a path."""

import pytest

from tests.json_documents.clients import JSONClient


@pytest.mark.parametrize(
    ("document", "command", "reply", "result"),
    [
        ('{"n":1}', "GET k $.n $.n", b'{"$.n":[1]}', '{"n":1}'),
        ('{"n":1}', "GET k n n n", b'{"n":1}', '{"n":1}'),
        ("1", "GET k $ $", b'{"$":[1]}', "1"),
        ('{"b":{"b":1}}', 'MERGE k $..b {"f":3}', b"OK", '{"b":{"b":{"f":3},"f":3}}'),
        ('{"b":[{"b":{"b":{"x":1}}}]}', 'MERGE k $.b[0]..* {"x":null}', b"OK", '{"b":[{"b":{"b":{}}}]}'),
        ('{"b":{"a":[{"b":1}]}}', 'MERGE k ..b {"f":[3]}', b"OK", '{"b":{"a":[{"b":{"f":[3]}}],"f":[3]}}'),
        ('{"b":{"b":{"b":1}}}', 'MERGE k $..b {"b":null}', b"OK", '{"b":{}}'),
        ('{"b":{"a":{"b":1}}}', 'MERGE k $..b {"a":5}', b"OK", '{"b":{"a":5}}'),
        ('{"b":[{"b":1}]}', 'MERGE k $..b {"f":3}', b"OK", '{"b":{"f":3}}'),
        ('{"b":{"b":1}}', "MERGE k $..b [2]", b"OK", '{"b":[2]}'),
        ("[1]", "NUMINCRBY k $[0,0] 2", b"[3,5]", "[5]"),
        ("[1]", "NUMMULTBY k $[0,-1] 2", b"[2,4]", "[4]"),
        ('{"s":""}', "STRAPPEND k $['s','s'] \"x\"", [1, 2], '{"s":"xx"}'),
        ("[true]", "TOGGLE k $[0,0]", [0, 1], "[true]"),
    ],
)
def test_each_match_counts(document: str, command: str, reply: object, result: str) -> None:
    client = JSONClient(document)
    assert client.call(*f"JSON.{command}".split()) == reply
    assert client.call("JSON.GET", "k") == result.encode()
