"""Redis and Valkey get exactly the function libraries that they can load."""

import subprocess
from contextlib import closing

import pytest
import redis

from hypercache.transfer import _libraries
from hypercache.transfer._libraries import LibraryCheck, redis_dialect, valkey_dialect
from tests.conftest import wait_until
from tests.external_replicas.servers import OLDEST, RELEASES, Listener, ask, replica_servers
from tests.harness.processes import ProcessCluster

ALL = frozenset((OLDEST, "redis8", "valkey"))
VALKEY = valkey_dialect((9, 1))
REGISTER = "redis.register_function('NAME', function() return 1 end)"

# Each case is what follows ``#!lua`` in a library that HyperCache accepts, by the servers that load it.
CASES = {
    ALL: [
        f" name=NAME\n{REGISTER}",
        f'\t"NAME=NAME"\r\n{REGISTER}'.replace("NAME=", "Name="),
        f" name=NAME\n-- server.register_function goto\nlocal goto = '\\z\\x4' {REGISTER}",
        " name=NAME\nredis.register_function('NAME', function() return server.call('PING') end)",
        f" name=NAME\nlocal text = ('%d'):format(redis.REDIS_VERSION_NUM) .. redis.REDIS_VERSION {REGISTER}",
        (
            " name=NAME\nredis.register_function{function_name = 'NAME', callback = function() end, description = 1,"
            " flags = {'no-writes', 'ALLOW-OOM', 'allow-stale', 'no-cluster', 'allow-cross-slot-keys'}}"
        ),
    ],
    frozenset(("valkey",)): [
        " name=NAME\nserver.register_function('NAME', function() end)",
        " name=NAME\nlocal api = server\napi['register_function']('NAME', function() end)",
        f" name=NAME\nlocal level = server.LOG_DEBUG {REGISTER}",
    ],
    frozenset((OLDEST, "redis8")): [
        f" name=NAME\nredis.log(redis.LOG_DEBUG, 'loading') {REGISTER}",
        f" name=NAME\nlocal text = '\0' {REGISTER}",
    ],
    frozenset(("redis8",)): [f" name=NAME\nif redis.REDIS_VERSION_NUM >= 0x070400 then {REGISTER} end"],
    frozenset(): [
        " name=NAME\nredis.register_function('NAME', function() goto done ::done:: end)",
        f" name=NAME\nlocal größe = 1 {REGISTER}",
        f" name=NAME\nlocal number = 0x1p-2 {REGISTER}",
        f" name=NAME\nlocal list = __redis__list(1) {REGISTER}",
        f" name=NAME\nlocal number = '0b1' + 1 {REGISTER}",
        f" name=NAME\nif redis.REDIS_VERSION == '7.4.0' then {REGISTER} end",
        f" name= name=NAME\n{REGISTER}",
        f"\fname=NAME\n{REGISTER}",
    ],
}
LIBRARIES = {
    f"lib{group}_{index}": (f"#!lua{case}".replace("NAME", f"lib{group}_{index}"), servers)
    for group, (servers, cases) in enumerate(CASES.items())
    for index, case in enumerate(cases)
}


def names_for(server):
    return {name for name, (_, servers) in LIBRARIES.items() if server in servers}


def names_at(server):
    return {each[1].decode() for each in server.ask("FUNCTION", "LIST")}


def library(name, body):
    return f"#!lua name={name}\n{body}".replace("NAME", name).encode()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("libraries"), "resp.replica_exclude=functions") as cluster:
        cluster.add()
        cluster.wait_ready(1)
        yield cluster.node(1)


@pytest.fixture
def replicas(tmp_path):
    with replica_servers(tmp_path, needs_newer=False) as servers:
        yield servers


def load_all(port):
    for code, _ in LIBRARIES.values():
        ask(port, "FUNCTION", "LOAD", "REPLACE", code)


@pytest.mark.process
@pytest.mark.slow
def test_servers_refuse_the_libraries_that_are_left_out(replicas):
    for each in replicas:
        # A library that logs would crash Valkey 9.1.
        for name in [name for name in LIBRARIES.keys() - names_for(each.name) if "redis.log" not in LIBRARIES[name][0]]:
            with pytest.raises(redis.ResponseError):
                each.ask("FUNCTION", "LOAD", LIBRARIES[name][0])


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.parametrize("is_streamed", [False, True], ids=["full copy", "stream"])
def test_replica_gets_the_libraries_that_it_can_load_and_the_others_are_reported(node, replicas, is_streamed):
    def is_left_out(count_for):
        counts = {each["port"]: int(each["left_out"]) for each in replicas.reports()}
        return all(counts[str(each.port)] == count_for(each.name) for each in replicas)

    if is_streamed:
        ask(node.resp_at, "FUNCTION", "FLUSH")
        replicas.follow(node.resp_at)
    load_all(node.resp_at)
    if not is_streamed:
        replicas.follow(node.resp_at)
    wait_until(lambda: is_left_out(lambda server: len(LIBRARIES) - len(names_for(server))))
    replicas.wait_in_sync()
    for each in replicas:
        each.assert_no_errors()
        assert names_at(each) == names_for(each.name)
    ask(node.resp_at, "FUNCTION", "FLUSH")
    wait_until(lambda: is_left_out(lambda _: 0) and not any(map(names_at, replicas)))


@pytest.mark.process
@pytest.mark.slow
def test_export_has_the_libraries_that_the_server_can_load_and_counts_the_others(node, replicas):
    load_all(node.resp_at)
    portable = set.intersection(*map(names_for, ALL))
    for each in replicas:
        for options, expected in (((), portable), (("--for", RELEASES[each.name]), names_for(each.name))):
            result = each.load_export(node.resp_at, *options, "--exclude", "functions")
            assert names_at(each) == expected
            assert result["excluded_functions"] == len(LIBRARIES) - len(expected)


@pytest.mark.process
@pytest.mark.slow
def test_file_for_an_unknown_server_has_the_libraries_that_some_server_can_load(node):
    load_all(node.resp_at)
    with closing(Listener(node.resp_at)) as listener:
        for code, servers in LIBRARIES.values():
            assert "REDIS_VERSION" in code or (code.encode() in listener.file) == bool(servers)


def test_library_must_load_in_later_versions_too():
    code = library("a", f"if redis.REDIS_VERSION_NUM < 0x080000 then {REGISTER} end")
    assert LibraryCheck(redis_dialect((7, 0))).errors({"a": code})
    assert not LibraryCheck(VALKEY).errors({"a": code})


def test_function_name_that_collides_only_at_the_server_leaves_the_later_library_out():
    clash = "redis.register_function(redis.REDIS_VERSION == '7.2.4' and 'A' or 'b', function() end)"
    errors = LibraryCheck(VALKEY).errors({"a": library("a", REGISTER), "b": library("b", clash)})
    assert errors == {"b": "Function a already exists"}


@pytest.mark.medium
@pytest.mark.parametrize(
    ("body", "reason"),
    [("while true do end", "time limit"), ("local found = ('a'):rep(9e6):match(('a?'):rep(9e6))", "trial in Lua 5.1 failed")],
    ids=["endless", "crashing"],
)
def test_library_that_ends_the_trial_does_not_affect_the_others(body, reason):
    errors = LibraryCheck(VALKEY).errors({name: library(name, f"{body if name == 'b' else ''} {REGISTER}") for name in "abc"})
    assert errors.keys() == {"b"}
    assert reason in errors["b"]


@pytest.mark.parametrize("failure", [OSError("no more processes"), subprocess.TimeoutExpired("", 1)])
def test_library_is_tried_once_and_left_out_if_it_cannot_be_tried(monkeypatch, failure):
    def fail(*_, **__):
        raise failure

    check, known = LibraryCheck(VALKEY), {"a": library("a", REGISTER)}
    assert not check.errors(known)
    monkeypatch.setattr(_libraries.subprocess, "run", fail)
    assert check.errors({**known, "b": library("b", REGISTER)}).keys() == {"b"}
