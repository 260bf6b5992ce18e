"""CONFIG, INFO, COMMAND, TIME, MEMORY."""

import re
from collections.abc import Callable
from unittest.mock import Mock

import hiredis
import pytest

from hypercache.errors import CommandError
from hypercache.resp.parameters import Parameter, Parameters, parse_integer, parse_memory
from tests.resp.client_port import Door
from tests.resp.exchange import NOW_MS, EngineClient, SocketClient


class Settings:
    """Stub settings: three mutable parameters and two read-only ones."""

    def __init__(self) -> None:
        self.values = {"maxmemory": 0, "timeout": 0, "maxclients": 100}
        changeable = [
            self._parameter("maxmemory", parse_memory),
            self._parameter("timeout", lambda text: parse_integer(text, 0, 1000)),
            self._parameter("maxclients", lambda text: parse_integer(text, 1, 1000)),
        ]
        self.parameters = Parameters([*changeable, Parameter("save", lambda: ""), Parameter("appendonly", lambda: "no")])

    def _parameter(self, name: str, parse: Callable[[str], int]) -> Parameter:
        def write(value: str) -> None:
            self.values[name] = parse(value)

        return Parameter(name, lambda: str(self.values[name]), write)


@pytest.fixture
def settings() -> Settings:
    return Settings()


@pytest.fixture
def client(settings: Settings) -> EngineClient:
    client = EngineClient()
    client.server.config.parameters = settings.parameters
    return client


def info(client: EngineClient, *sections: str) -> dict[str, str]:
    return dict(line.split(":", 1) for line in client.run("info", *sections).decode().splitlines() if ":" in line)


def decode(answer: bytes) -> object:
    reader = hiredis.Reader()
    reader.feed(answer)
    return reader.gets()


def test_config_set_changes_all_or_none(client: EngineClient, settings: Settings) -> None:
    assert client.run("config", "set", "maxmemory", "1mb", "Timeout", 5) == b"+OK\r\n"
    assert settings.values == {"maxmemory": 1 << 20, "timeout": 5, "maxclients": 100}
    for bad in (("maxclients", "x"), ("nosuch", 1), ("save", "x"), ("timeout", 6), ("maxclients", 0)):
        assert client.run("config", "set", "timeout", 7, "maxmemory", "2mb", *bad).startswith(b"-ERR ")
        assert settings.values == {"maxmemory": 1 << 20, "timeout": 5, "maxclients": 100}


@pytest.mark.parametrize(
    ("args", "error"),
    [
        (("maxmemory", "1 gb"), "CONFIG SET failed (possibly related to argument 'maxmemory') - argument must be a memory value"),
        (
            ("timeout", "5_0"),
            "CONFIG SET failed (possibly related to argument 'timeout') - argument couldn't be parsed into an integer",
        ),
        (
            ("timeout", -1),
            "CONFIG SET failed (possibly related to argument 'timeout') - argument must be between 0 and 1000 inclusive",
        ),
        (("timeout", 1, "timeout", 2), "CONFIG SET failed (possibly related to argument 'timeout') - duplicate parameter"),
        (("save", "1 1"), "CONFIG SET failed (possibly related to argument 'save') - can't set immutable config"),
        (("nosuch", 1), "Unknown option or number of arguments for CONFIG SET - 'nosuch'"),
        (("timeout", 1, "save"), "syntax error"),
    ],
)
def test_config_set_refuses_as_redis_does(client: EngineClient, args: tuple[str, ...], error: str) -> None:
    assert client.run("config", "set", *args) == f"-ERR {error}\r\n".encode()


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("", 0),
        ("0", 0),
        ("100", 100),
        ("1b", 1),
        ("2k", 2000),
        ("2kb", 2048),
        ("3M", 3_000_000),
        ("3mB", 3 << 20),
        ("1gb", 1 << 30),
        ("1g", 10**9),
    ],
)
def test_memory_values_use_redis_units(text: str, size: int) -> None:
    assert parse_memory(text) == size


@pytest.mark.parametrize("text", [" 1", "1 ", "1tb", "1.5gb", "-1", "gb", "1bb", "٣", "1e3", "9" * 30])
def test_invalid_memory_value_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="memory value"):
        parse_memory(text)


@pytest.mark.parametrize("text", [" 1", "+1", "1_0", "01", "-0", "", "x", "٣", "9" * 30])
def test_invalid_integer_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="parsed into an integer"):
        parse_integer(text, 0, 10)


def test_failed_setting_rolls_back_the_earlier_ones(settings: Settings) -> None:
    with pytest.raises(CommandError):
        settings.parameters.set_all([("timeout", "9"), ("maxclients", "9"), ("maxmemory", "bad")])
    assert settings.values == {"maxmemory": 0, "timeout": 0, "maxclients": 100}


def test_config_get_takes_several_patterns_and_answers_each_setting_once(client: EngineClient) -> None:
    assert decode(client.run("config", "get", "max*", "maxmemory", "SAVE")) == [
        b"maxclients", b"100", b"maxmemory", b"0", b"SAVE", b"",
    ]  # fmt: skip
    assert client.run("config", "get", "nosuch") == b"*0\r\n"
    # redis-benchmark sends this at startup.
    assert client.run("config", "get", "appendonly") == b"*2\r\n$10\r\nappendonly\r\n$2\r\nno\r\n"
    client.run("hello", 3)
    assert client.run("config", "get", "save") == b"%1\r\n$4\r\nsave\r\n$0\r\n\r\n"


def test_info_counts_commands_errors_and_keys(client: EngineClient) -> None:
    client.run("set", "a", 1)
    client.run("set", "b", 1, "ex", 10)
    client.run("get", "a")
    client.run("get", "none")
    client.run("incr", "x", "y")
    client.run("client", "nosuch")
    client.run("nosuch")
    client.run("incrby", "a", "abc")
    stats = info(client)
    assert stats["total_commands_processed"] == "8"
    assert stats["total_error_replies"] == "4"
    assert (stats["keyspace_hits"], stats["keyspace_misses"]) == ("1", "1")
    assert stats["db0"].startswith("keys=2,expires=1,avg_ttl=")
    assert int(stats["used_memory"]) > 0
    assert "cmdstat_get" not in stats
    calls = info(client, "commandstats")
    took = r"usec=\d+,usec_per_call=\d+\.\d\d"
    assert re.fullmatch(f"calls=2,{took},rejected_calls=0,failed_calls=0", calls["cmdstat_get"])
    assert re.fullmatch(f"calls=0,{took},rejected_calls=1,failed_calls=0", calls["cmdstat_incr"])
    assert re.fullmatch(f"calls=1,{took},rejected_calls=0,failed_calls=1", calls["cmdstat_incrby"])
    assert set(info(client, "all")) >= set(stats) | set(calls)


@pytest.mark.parametrize(
    ("section", "field"),
    [("commandstats", "cmdstat_get"), ("latencystats", "latency_percentiles_usec_get"), ("stats", "total_commands_processed")],
)
def test_info_section_includes_the_latest_compiled_commands(client: EngineClient, section: str, field: str) -> None:
    client.run("get", "a")
    assert info(client, section)[field] != "0"


def test_info_collects_lua_garbage_only_after_the_usage_has_changed(client: EngineClient, monkeypatch: pytest.MonkeyPatch) -> None:
    script = "return #string.rep('x', ARGV[1])"
    client.run("eval", script, 0, 1)
    runtime = client.server.scripting.scripts._runtime
    lua = Mock(wraps=runtime._lua)
    monkeypatch.setattr(runtime, "_lua", lua)
    used = info(client)["used_memory_lua"]
    assert info(client)["used_memory_lua"] == used
    assert lua.gccollect.call_count == 1
    client.run("eval", script, 0, 20_000)
    info(client)
    assert lua.gccollect.call_count == 2


def test_config_resetstat_sets_the_counters_to_zero(client: EngineClient) -> None:
    for args in (("get", "none"), ("nosuch",), ("set", "a", 1), ("incr",)):
        client.run(*args)
    assert client.run("config", "resetstat") == b"+OK\r\n"
    stats = info(client, "stats", "commandstats")
    assert stats["keyspace_misses"] == stats["total_error_replies"] == "0"
    assert stats["total_commands_processed"] == "1"
    assert "cmdstat_incr" not in stats


def test_info_includes_registered_sections_and_filters_by_name(client: EngineClient) -> None:
    client.server.stats.sections["replication"] = lambda: {"role": "master"}
    assert info(client, "replication") == {"role": "master"}
    assert info(client)["role"] == "master"
    assert info(client, "nosuch") == {}
    assert set(info(client, "REPLICATION", "clients")) == {
        "import_mode",
        "import_source_clients",
        "role",
        "connected_clients",
        "maxclients",
        "blocked_clients",
        "clients_in_timeout_table",
        "throttled_clients",
        "tracking_clients",
        "total_blocking_keys",
        "total_blocking_keys_on_nokey",
        "paused_reason",
        "paused_actions",
        "paused_timeout_milliseconds",
    }


def test_info_counts_client_connections() -> None:
    door = Door(3)
    answer = door.clients[0].run("info", "clients", "stats")
    assert b"connected_clients:3\r\n" in answer
    assert b"total_connections_received:3\r\n" in answer


def test_every_command_has_metadata_and_docs(client: EngineClient) -> None:
    table = client.server.table
    listed = decode(client.run("command", "list"))
    assert isinstance(listed, list)
    names = [each.name.encode() for entry in table.commands.values() for each in (entry, *entry.subcommands.values())]
    assert sorted(listed) == sorted(names)
    assert client.run("command", "count") == b":%d\r\n" % len(table.commands)
    entries = decode(client.run("command"))
    assert isinstance(entries, list)
    assert all(len(entry) == 10 for entry in entries)
    for resp in (2, 3):
        client.run("hello", resp)
        docs = decode(client.run("command", "docs"))
        assert isinstance(docs, dict if resp == 3 else list)
        assert len(docs) == len(table.commands) * (1 if resp == 3 else 2)
    for name, entry in table.commands.items():
        assert entry.summary, name
        assert {"readonly", "write"} - entry.flags, name


@pytest.mark.parametrize("subcommand", ["info", "docs"])
def test_reply_for_all_commands_is_encoded_once_for_each_protocol(client: EngineClient, subcommand: str) -> None:
    table = client.server.table
    for resp in (2, 3):
        client.run("hello", resp)
        before = set(table.reply_cache)
        reply = client.run("command", subcommand)
        (key,) = table.reply_cache.keys() - before
        assert reply == client.run("command", subcommand, *table.commands)
        table.reply_cache[key] = b"+cached\r\n"
        assert client.run("command", subcommand) == b"+cached\r\n"


def test_command_info_names_arity_and_keys_as_redis_does(client: EngineClient) -> None:
    entry = decode(client.run("command", "info", "get", "GET|x", "client|kill", "nosuch"))
    assert isinstance(entry, list)
    get, of_get, kill, unknown = entry
    assert get[:2] + get[3:6] == [b"get", 2, 1, 1, 1]
    assert kill[0] == b"client|kill"
    assert of_get is None
    assert unknown is None


def test_request_and_response_policy_tips_match_redis(client: EngineClient, redis_port: int) -> None:
    redis = SocketClient(redis_port)
    commands = client.server.table.commands.values()
    asked = ("command", "info", *[entry.name for each in commands for entry in (each, *each.subcommands.values())])
    both = [
        {entry[0]: [tip for tip in entry[7] if b"_policy:" in tip] for entry in decode(reply) if entry}
        for reply in (redis.run(*asked), client.run(*asked))
    ]
    redis.close()
    theirs, ours = both
    assert len([tips for tips in theirs.values() if tips]) > 30
    assert {name: ours[name] for name in theirs} == theirs


def test_time_uses_the_injected_clock(client: EngineClient) -> None:
    client.now_ms = NOW_MS + 1234
    seconds, microseconds = divmod(client.now_ms * 1000, 1_000_000)
    assert decode(client.run("time")) == [b"%d" % seconds, b"%d" % microseconds]


def test_memory_usage_grows_with_the_value(client: EngineClient) -> None:
    client.run("mset", "small", "x", "large", "x" * 10_000)
    small, large = decode(client.run("memory", "usage", "small")), decode(client.run("memory", "usage", "large", "samples", 5))
    assert isinstance(small, int)
    assert isinstance(large, int)
    assert 9_000 < large - small < 11_000
    assert client.run("memory", "usage", "none") == b"$-1\r\n"


def test_memory_stats_reports_the_available_fields(client: EngineClient) -> None:
    client.run("set", "k", "x" * 100)
    client.run("hello", 3)
    known = decode(client.run("memory", "stats"))
    assert isinstance(known, dict)
    assert known[b"keys.count"] == 1
    assert known[b"dataset.bytes"] == known[b"keys.bytes-per-key"] > 100
    assert b"fragmentation" not in known
    client.server.stats.sections["memory"] = lambda: {"mem_fragmentation_ratio": "2.50", "mem_fragmentation_bytes": 1 << 30}
    told = decode(client.run("memory", "stats"))
    assert isinstance(told, dict)
    assert (told[b"fragmentation"], told[b"fragmentation.bytes"]) == (2.5, 1 << 30)
    assert client.run("memory", "purge") == b"+OK\r\n"


def test_memory_doctor_reports_anomalies(client: EngineClient) -> None:
    assert b"little memory" in client.run("memory", "doctor")
    client.run("set", "k", "x" * (8 << 20))
    assert b"No memory issues" in client.run("memory", "doctor")
    client.server.stats.sections["memory"] = lambda: {"mem_fragmentation_ratio": "2.50", "mem_fragmentation_bytes": 1 << 30}
    assert b"2.50 times" in client.run("memory", "doctor")


def test_errorstats_counts_by_prefix_and_limits_the_prefixes(client: EngineClient) -> None:
    client.run("SET", "k", 1)
    for command in (("LPUSH", "k", 1), ("NOSUCH",), ("GET",), ("EVAL", "return redis.error_reply('MINE x')", 0)):
        client.run(*command)
    counted = info(client, "errorstats")
    assert counted == {"errorstat_ERR": "count=2", "errorstat_WRONGTYPE": "count=1", "errorstat_MINE": "count=1"}
    for number in range(200):
        client.run("EVAL", f"return redis.error_reply('E{number} x')", 0)
    assert len(info(client, "errorstats")) == 128
    client.run("CONFIG", "RESETSTAT")
    assert info(client, "errorstats") == {}


def test_instantaneous_rates_use_recent_samples(client: EngineClient) -> None:
    rates = client.server.stats.rates
    for tenth in range(100):
        rates.sample(NOW_MS + 100 * tenth, 10 * tenth, 0, 1024 * tenth)
    shown = info(client, "stats")
    assert (shown["instantaneous_ops_per_sec"], shown["instantaneous_output_kbps"]) == ("100", "10.00")


def test_info_hello_and_lua_report_the_same_version() -> None:
    client = EngineClient()
    assert b"redis_version:7.4.0\r\n" in client.run("INFO", "server")
    assert b"version\r\n$5\r\n7.4.0\r\n" in client.run("HELLO")
    assert client.run("EVAL", "return {redis.REDIS_VERSION, server.REDIS_VERSION_NUM}", 0) == b"*2\r\n$5\r\n7.4.0\r\n:459776\r\n"


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        *((line, b"$-1\r\n") for line in ("BLPOP k 0", "BRPOP k 0", "BZPOPMIN k 0", "BZPOPMAX k 0", "BLMOVE k l LEFT LEFT 0")),
        *((line, b"$-1\r\n") for line in ("BRPOPLPUSH k l 0", "BLMPOP 0 1 k LEFT", "XREAD BLOCK 0 STREAMS k $")),
        ("BLPOP list 0", b"*2\r\n$4\r\nlist\r\n$1\r\na\r\n"),
        ("WAIT 1 0", b":0\r\n"),
        ("WAITAOF 0 1 0", b"*2\r\n:0\r\n:0\r\n"),
    ],
)
def test_blocking_commands_return_at_once_in_a_script(line: str, reply: bytes) -> None:
    client = EngineClient()
    client.run("RPUSH", "list", "a")
    assert client.run("EVAL", "return redis.call(unpack(ARGV))", 0, *line.split()) == reply


@pytest.mark.parametrize(
    ("script", "text"),
    [
        ("redis.log(9, 'y')", b"Invalid log level."),
        ("error({})", b"unknown error script: "),
        ("redis.set_repl()", b"redis.set_repl() requires one argument."),
        ("redis.acl_check_cmd('get')", b"Wrong number of args for redis.acl_check_cmd()"),
    ],
)
def test_script_errors_that_changed_after_redis_7_0_have_their_current_text(script: str, text: bytes) -> None:
    assert EngineClient().run("EVAL", script, 0).startswith(b"-ERR " + text)


def test_script_of_a_no_touch_client_does_not_touch_keys() -> None:
    client = EngineClient()
    client.raw(b"SET k v\r\nCLIENT NO-TOUCH ON\r\n")
    client.now_ms += 60_000
    client.run("EVAL", "return redis.call('get', KEYS[1])", 1, "k")
    assert int(client.run("OBJECT", "IDLETIME", "k")[1:]) >= 59


def test_script_show_returns_the_source_of_a_cached_script() -> None:
    client = EngineClient()
    digest = decode(client.run("SCRIPT", "LOAD", "return 1"))
    assert decode(client.run("SCRIPT", "SHOW", digest)) == b"return 1"
    assert client.run("SCRIPT", "SHOW", "0" * 40).startswith(b"-NOSCRIPT")
    assert b"SHOW <sha1>" in decode(client.run("SCRIPT", "HELP"))
