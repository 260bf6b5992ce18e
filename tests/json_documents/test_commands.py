"""The replies of JSON.*. Expected values follow the documentation of Redis 8 and the tests of redis-py."""

import json
import shlex

import pytest

from tests.json_documents.clients import COMMANDS, JSONClient

NO_KEY = "-ERR could not perform this operation on a key that doesn't exist"

# Each line is a request, its RESP2 reply and, if it differs, its RESP3 reply. "|" separates the lines of a reply, "~" starts a
# bulk string, and "nil" is the null of the protocol.
SESSIONS = {
    "set": """
        SET k $.x 5 => -ERR new objects must be created at the root
        SET k $ 5 XX => nil
        SET k $ '{ "a" : 2 }' NX => +OK
        SET k . 1 nx => nil
        SET k $.a 3 => +OK
        SET k $.b 8 XX => nil
        SET k b '[1, {"a": 0}]' NX => +OK
        SET k $.b 9 NX => nil
        SET k $.x.y 2 => nil
        SET k $.a.y 2 => nil
        SET k $.b[2] 2 => -ERR index out of bounds
        SET k $..x 2 => -ERR wrong static path
        SET k $..a '{"a":null}' => +OK
        SET k $.b[-2] '"é\\u00e8\\n"' => +OK
        GET k => ~{"a":{"a":null},"b":["éè\\n",{"a":{"a":null}}]}
        SET k $ 1 NX XX => -ERR syntax error
        SET k $ '{"a":1,}' => -ERR invalid JSON: trailing comma in object (byte 7)
        SET k $ '[[1,4e3],["x",1]]' FPHA fp16 => +OK
        GET k $ => ~[[[1.0,4000.0],["x",1]]]
        SET k $ [70000] FPHA FP16 => -ERR value out of range for FP16
        SET k $ [1] FPHA => -ERR syntax error
    """,
    "get": """
        GET k => nil
        GET k $.a => nil
        SET k $ '{"a":2,"b":3,"nested":{"a":4,"b":null,"e":[],"s":"[,:]"}}' => +OK
        GET k $..b => ~[3,null]
        GET k ..b => ~3
        GET k ..a $..b => ~{"..a":[2,4],"$..b":[3,null]}
        GET k a .nested.a => ~{"a":2,".nested.a":4}
        GET k $.x => ~[]
        GET k .x => -ERR Path '$.x' does not exist
        GET k INDENT > newline ^ SPACE _ NOESCAPE $.nested => ~[^>{^>>"a":_4,^>>"b":_null,^>>"e":_[],^>>"s":_"[,:]"^>}^]
        GET k INDENT => -ERR wrong number of arguments for 'json.get' command
        GET k $.[ => -ERR invalid JSONPath: expected a quoted name, an index, a slice, '*' or '?' at the end
    """,
    "formats of replies": """
        SET k $ '{"a":[1,2.5,true,null,"s",{"b":[]}],"format":[7,8,9]}' => +OK
        GET k FORMAT STRING $.a[0] => RESP2 => ~[1]
        GET k $.a[0] format string => ~[1]
        GET k FORMAT EXPAND $.a[*] => RESP2 => *1|*6|:1|,2.5|#t|_|~s|%1|~b|*0
        GET k $.a[*] Format Expand1 => RESP2 => *1|*6|:1|,2.5|#t|_|~"s"|~{"b":[]}
        GET k FORMAT EXPAND $.a[0] $.x .a[0] $.a[0] => RESP2 => *4|*1|:1|*0|*1|:1|*1|:1
        GET k FORMAT EXPAND1 SPACE _ NOESCAPE $.a[5] => RESP2 => *1|*1|~{"b":_[]}
        GET k FORMAT EXPAND1 => RESP2 => *1|*1|~{"a":[1,2.5,true,null,"s",{"b":[]}],"format":[7,8,9]}
        GET missing FORMAT EXPAND => RESP2 => nil
        GET k $ FORMAT STRINGS => -ERR wrong reply format: FORMAT takes STRING, EXPAND1 or EXPAND
        GET k $ FORMAT => -ERR wrong reply format: FORMAT takes STRING, EXPAND1 or EXPAND
        GET k a[0] format => ~{"a[0]":1,"format":[7,8,9]}
        GET k format $.a[0] => ~{"format":[[7,8,9]],"$.a[0]":[1]}
        GET k format => ~[7,8,9]
        ARRPOP k format => ~9
        ARRPOP k format 0 => ~7
        ARRPOP k FORMAT EXPAND $.a => RESP2 => *1|%1|~b|*0
        ARRPOP k format expand1 $.a => RESP2 => *1|~"s"
        ARRPOP k FORMAT STRINGS $.a 0 => RESP2 => *1|~1
        ARRPOP k FORMAT EXPAND => RESP2 => *1|_
        ARRPOP k FORMAT STRING $.a => RESP2 => -ERR wrong reply format: FORMAT takes STRINGS, EXPAND1 or EXPAND
        ARRPOP k FORMAT EXPAND a => RESP2 => -ERR FORMAT argument is not supported with a legacy path; start the path with $
        ARRPOP k FORMAT EXPAND $.a 0 0 => RESP2 => -ERR wrong number of arguments for 'json.arrpop' command
    """,
    "formats of values": """
        SET k $ '{"a":1}' format json NX => +OK
        MERGE k $ '{"b":2}' FORMAT STRING => +OK
        SET k $ 1 FORMAT BSON => -ERR wrong format: FORMAT takes JSON or STRING; BSON is not supported
        MERGE k $ 1 FORMAT BSON => -ERR wrong format: FORMAT takes JSON or STRING; BSON is not supported
        MERGE k $ 1 NX => -ERR wrong number of arguments for 'json.merge' command
        GET k => ~{"a":1,"b":2}
    """,
    "several keys": """
        MSET a $ '{"x":1}' b $ '{"y":{"x":2}}' a $.y 3 => +OK
        MSET a $.x 9 c $.x 1 => -ERR new objects must be created at the root
        MSET a $.x 9 b $.z.z 1 => -ERR Path '$.z.z' does not exist
        MSET a $ 1 b => -ERR wrong number of arguments for 'json.mset' command
        MGET a b c $..x => *3|~[1]|~[2]|nil
        MGET a b .x => *2|~1|nil
        MGET a . => *1|~{"x":1,"y":3}
    """,
    "merge": """
        MERGE k $.a 1 => -ERR new objects must be created at the root
        MERGE k $ '{"f1":{"a":1},"f2":{"a":2}}' => +OK
        MERGE k $ '{"f1":null,"f2":{"a":3,"b":4},"f3":[2,4,6]}' => +OK
        GET k => ~{"f2":{"a":3,"b":4},"f3":[2,4,6]}
        MERGE k $.f3 [10,12] => +OK
        MERGE k $.b 8 => +OK
        MERGE k $.x.y 8 => nil
        MERGE k $.f2.* '{"c":{"d":null}}' => +OK
        GET k => ~{"f2":{"a":{"c":{}},"b":{"c":{}}},"f3":[10,12],"b":8}
    """,
    "delete and clear": """
        DEL k $.a => :0
        CLEAR k => NO_KEY
        SET k $ '{"a":{"a":2},"n":{"a":2,"b":[0,1,2,3]},"s":"x","t":true,"i":42,"f":3.14}' => +OK
        DEL k $..a => :2
        FORGET k $.n.b[0,2,0,-4] => :2
        DEL k .x => :0
        GET k n => ~{"b":[1,3]}
        CLEAR k $.* => :3
        CLEAR k $.* => :0
        GET k => ~{"n":{},"s":"x","t":true,"i":0,"f":0}
        DEL k => :1
        GET k => nil
    """,
    "deleting the last value of the root deletes the key": """
        SET k $ '{"a":{"b":1}}' => +OK
        DEL k $.a.b => :1
        DEL k $.a => :1
        GET k => nil
        SET k $ [1,2] => +OK
        FORGET k $[*] => :2
        GET k => nil
        SET k $ [1] => +OK
        CLEAR k => :1
        DEL k $[0] => :0
        GET k => ~[]
    """,
    "numbers": """
        NUMINCRBY k $ 1 => NO_KEY
        SET k . '{"a":"b","b":[{"a":2},{"a":5},{"a":"c"}]}' => +OK
        NUMINCRBY k $.a 2 => ~[null] => *1|nil
        NUMINCRBY k $..a 2 => ~[null,4,7,null] => *4|nil|:4|:7|nil
        NUMMULTBY k ..a 0.5 => ~3.5 => *4|nil|,2|,3.5|nil
        NUMINCRBY k .a 1 => -ERR Path '$.a' does not exist or not a number
        NUMINCRBY k $..a true => -ERR bad input number
        NUMMULTBY k $..a 6e307 => -ERR result is not a number
        GET k $..a => ~["b",2.0,3.5,"c"]
        SET k $ -9223372036854775809 => +OK
        GET k => ~-9.223372036854776e18
        SET k $ 3 => +OK
        NUMPOWBY k . 40 => -ERR numeric overflow
        NUMPOWBY k . 39 => ~4052555153018976267 => *1|:4052555153018976267
        NUMPOWBY k . 99999999999 => -ERR numeric overflow
        SET k $ [1,9223372036854775806,-9223372036854775808,-2,18446744073709551614] => +OK
        NUMINCRBY k $[1] 1 => ~[9223372036854775807] => *1|:9223372036854775807
        NUMINCRBY k $[0,1] 1 => -ERR numeric overflow
        NUMINCRBY k $[0] 9223372036854775808 => -ERR numeric overflow
        NUMINCRBY k $[2] -1 => -ERR numeric overflow
        NUMMULTBY k $[1] 2 => -ERR numeric overflow
        NUMMULTBY k $[2] -1 => -ERR numeric overflow
        NUMPOWBY k $[3] 64 => -ERR numeric overflow
        NUMPOWBY k $[3] 63 => ~[-9223372036854775808] => *1|:-9223372036854775808
        NUMINCRBY k $[4] 1 => ~[18446744073709551615] => *1|,18446744073709551615
        NUMINCRBY k $[4] 1 => -ERR numeric overflow
        GET k $[0,1] => ~[1,9223372036854775807]
        SET k $ [1e2,1e16,1e-7,0.1,-9223372036854775808,18446744073709551615,18446744073709551616] => +OK
        GET k => ~[100.0,1e16,1e-7,0.1,-9223372036854775808,18446744073709551615,1.8446744073709552e19]
    """,
    "strings and Booleans": """
        STRLEN k => nil
        STRLEN k $ => NO_KEY
        SET k $ '{"a":"foo","n":{"a":"é"},"m":{"a":true}}' => +OK
        STRAPPEND k $..a '"baz"' => *3|:6|:5|nil
        STRAPPEND k ..a '""' => :5
        STRAPPEND k '"x"' => -ERR Path '$' does not exist or not a string
        STRAPPEND k a 1 => -WRONGTYPE wrong type of value - expected a JSON string, in double quotes
        STRLEN k $..a => *3|:6|:5|nil
        STRLEN k n => -WRONGTYPE wrong type of path value - expected string but found object
        STRLEN k x => -ERR Path '$.x' does not exist
        TOGGLE k $..a => *3|nil|nil|:0
        TOGGLE k m.a => ~true
        TOGGLE k m.a => ~false
    """,
    "arrays": """
        SET k $ '{"c":["black","silver"],"n":1}' => +OK
        ARRAPPEND k $.* '"blue"' => *2|:3|nil
        ARRINSERT k c -1 3 3.0 => :5
        ARRINSERT k $.c 6 1 => -ERR index out of bounds
        ARRAPPEND k n 1 => -ERR Path '$.n' does not exist or not an array
        ARRINDEX k $.* '"silver"' => *2|:1|nil
        ARRINDEX k c 3.0 => :3
        ARRINDEX k c 3 0 2 => :-1
        ARRINDEX k c '"blue"' 99 => :4
        ARRINDEX k c '"blue"' -99 -1 => :-1
        ARRINDEX x c 1 => NO_KEY
        ARRLEN k $.* => *2|:5|nil
        ARRPOP k $.* 99 => *2|~"blue"|nil
        ARRPOP k c -99 => ~"black"
        ARRTRIM k $.c 1 99 => *1|:2
        ARRTRIM k c -99 -99 => :1
        GET k c => ~[3]
        ARRTRIM k c 1 1 => :0
        ARRPOP k c => nil
        SET k $ [[1],[[2]]] => +OK
        ARRINSERT k $..* 0 0 => *5|:2|:2|nil|:2|nil
        GET k => ~[[0,1],[0,[0,2]]]
    """,
    "inspection": """
        TYPE k => nil => *1|nil
        RESP k => nil
        DEBUG MEMORY k => :0
        SET k $ '{"a":[1,2.5,true,null,"s"],"n":{"a":{"b":2,"c":1}}}' => +OK
        TYPE k => ~object => *1|~object
        TYPE k $.a[*] => *5|~integer|~number|~boolean|~null|~string => *1|*5|~integer|~number|~boolean|~null|~string
        TYPE k $.x => *0 => *1|*0
        OBJKEYS k $..a => *2|nil|*2|~b|~c
        OBJKEYS k x => nil
        OBJLEN k $..a => *2|nil|:2
        OBJLEN k => :2
        OBJLEN k . . => -ERR wrong number of arguments for 'json.objlen' command
        RESP k a => *6|+[|:1|~2.5|+true|nil|~s => *6|+[|:1|,2.5|+true|nil|~s
        RESP k $.n.a => *1|*5|+{|~b|:2|~c|:1
        DEBUG MEMORY k $..a => *2|:21|:13
        DEBUG help => *2|~MEMORY <key> [path] - reports memory usage|~HELP                - this message
        DEBUG x => -ERR unknown subcommand - try `JSON.DEBUG HELP`
    """,
}


def expected(reply: str, resp: int) -> str:
    words = {"nil": "$-1" if resp == 2 else "_", "NO_KEY": NO_KEY, "RESP2": "-ERR FORMAT argument is not supported on RESP2"}
    lines = [f"${len(each.encode()) - 1}\r\n{each[1:]}" if each[0] == "~" else words.get(each, each) for each in reply.split("|")]
    return "\r\n".join([*lines, ""])


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("name", SESSIONS)
def test_replies_match_redis(name: str, resp: int) -> None:
    client = JSONClient()
    client.run("HELLO", resp)
    for line in SESSIONS[name].strip().splitlines():
        words, *replies = line.strip().split(" => ")
        assert client.run(*shlex.split(f"JSON.{words}")).decode() == expected(replies[0 if resp == 2 else -1], resp), words


def test_documents_are_ordinary_keys_of_their_own_type() -> None:
    client = JSONClient('{"a":1}')
    client.run("EXPIRE", "k", 100)
    client.run("JSON.SET", "k", "$", "[]")
    client.run("JSON.ARRAPPEND", "k", "$", "1")
    client.run("SET", "string", "1")
    assert (client.call("TTL", "k"), client.call("TYPE", "k")) == (100, b"ReJSON-RL")
    assert client.call("JSON.MGET", "string", "k", ".") == [None, b"[1]"]
    for words in (("GET", "k"), ("JSON.GET", "string"), ("JSON.SET", "string", "$", "1"), ("JSON.DEL", "string")):
        assert client.run(*words).startswith(b"-WRONGTYPE")


def test_writes_report_a_module_event_only_if_they_apply() -> None:
    client, events = JSONClient(), []

    class Events:
        def happened(self, store: object, family: str, event: str, key: bytes) -> None:
            events.extend([event] * (family == "d"))

    client.session.store.events = Events()
    writes = [
        *('SET k $ {"a":[1],"n":1,"s":"","t":true}', "MSET k n 2", "MERGE k n 3", "NUMINCRBY k n 1", "NUMMULTBY k n 2"),
        *('STRAPPEND k s "x"', "TOGGLE k t", "ARRAPPEND k a 1", "ARRINSERT k a 0 1", "ARRPOP k a", "ARRTRIM k a 0 0"),
        *("CLEAR k a", "DEL k a", "DEL k"),
    ]
    for words in writes:
        client.call(*f"JSON.{words}".split())
        for unapplied in ("SET k $.x 1 XX", "DEL k $.x", "CLEAR k $.x", "TOGGLE k $.n", "ARRPOP k $.n"):
            client.call(*f"JSON.{unapplied}".split())
    assert events == [f"json.{each.split()[0].lower()}" for each in writes]


def test_acl_category_selects_the_commands() -> None:
    client = JSONClient("1")
    assert {*client.call("ACL", "CAT", "json")} == {each.name.encode() for each in COMMANDS}
    client.run("ACL", "SETUSER", "u", "on", "nopass", "~k", "+@json", "-@write")
    client.run("AUTH", "u", "x")
    assert client.call("JSON.MGET", "k", "$") == [b"[1]"]
    for words in ("JSON.SET k $ 2", "JSON.MGET k other $", "JSON.DEBUG MEMORY other"):
        assert client.run(*words.split()).startswith(b"-NOPERM")


def test_script_merges_into_a_document() -> None:
    client = JSONClient('{"a":1}')
    script = "redis.call('JSON.MERGE', KEYS[1], '$', ARGV[1]) return redis.call('JSON.GET', KEYS[1])"
    assert json.loads(client.call("EVAL", script, 1, "k", '{"b":2}')) == {"a": 1, "b": 2}


WITH_PATH = """
    GET k _|GET k $ _|MGET k _|TYPE k _|RESP k _|DEBUG MEMORY k _|SET k _ 5|SET new _ 5|SET k _ 5 XX|MSET new $ 1 k _ 5|MERGE k _ 5
    DEL k _|FORGET k _|CLEAR k _|NUMINCRBY k _ 1|NUMMULTBY k _ 2|NUMPOWBY k _ 2|TOGGLE k _|STRAPPEND k _ "x"|STRLEN k _
    ARRAPPEND k _ 1|ARRINSERT k _ 0 1|ARRPOP k _|ARRTRIM k _ 0 0|ARRINDEX k _ 1|ARRLEN k _|OBJKEYS k _|OBJLEN k _
"""


def test_every_command_refuses_an_empty_path() -> None:
    client = JSONClient("[1,2]")
    requests = [f"JSON.{words}".split() for line in WITH_PATH.strip().splitlines() for words in line.strip().split("|")]
    assert {words[0].lower() for words in requests} == {each.name for each in COMMANDS}
    for words in requests:
        reply = client.call(*(word.replace("_", "") for word in words))
        assert str(reply) == "ERR invalid JSONPath: it is empty; the root is '$'", words
    assert client.call("JSON.MGET", "k", "new", ".") == [b"[1,2]", None]


def test_no_command_ignores_extra_arguments() -> None:
    client = JSONClient("[1,2]")
    for words in (each.split() for line in WITH_PATH.strip().splitlines() for each in line.strip().split("|")):
        # All arguments of MGET but the last are keys.
        if words[0] != "MGET":
            request = [f"JSON.{words[0]}", *(word.replace("_", "$") for word in words[1:]), "FORMAT", "OTHER"]
            assert str(client.call(*request)).startswith("ERR"), request
    assert client.call("JSON.MGET", "k", "new", ".") == [b"[1,2]", None]


def test_commands_have_the_acl_categories_of_redis() -> None:
    reads = ["get", "mget", "type", "resp", "debug", "strlen", "arrindex", "arrlen", "objkeys", "objlen"]
    for each in COMMANDS:
        assert each.categories == ("read" if each.name.removeprefix("json.") in reads else "write", "slow", "json"), each.name
