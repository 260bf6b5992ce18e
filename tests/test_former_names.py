"""Import paths of earlier releases keep working."""

from __future__ import annotations

import dis
import errno
import inspect
import random
import re
import subprocess
import sys
from importlib import import_module
from itertools import chain
from pathlib import Path
from pkgutil import resolve_name
from types import SimpleNamespace

import msgspec
import pytest
from twisted.internet.defer import succeed
from twisted.internet.task import Clock

import hypercache
from hypercache.changes.units import UnitHead
from hypercache.config import ClusterSettings
from hypercache.errors import ConfigurationError
from hypercache.former_names.aliases import AttributeAlias
from hypercache.former_names.attributes import ATTRIBUTES
from hypercache.former_names.members import RENAMED
from hypercache.former_names.modules import MOVED
from hypercache.former_names.parameters import PARAMETERS
from hypercache.listeners import Listeners
from hypercache.replication._legacy.stale_writes import StaleWrites
from hypercache.replication.stream.inbound import InboundStream
from hypercache.resp import placement
from hypercache.search.index import Index
from hypercache.search.query_parser import parse_query
from hypercache.search.request import parse_request
from hypercache.search.schema import parse_schema
from hypercache.storage_tier.write_behind.backfill import Backfill
from hypercache.storage_tier.write_behind.sender import Sender
from hypercache.wire import tracing
from tests.resp.exchange import EngineClient
from tools.python_surface import load
from tools.released_source import COMMITS

SAME_OBJECT = """
from {former} import {name} as former
from {present} import {name} as present
import {former}, {present}
assert former is present
assert {present}.__spec__.name == "{present}"
"""

IMPORT_ALL = """
import importlib, sys, types
for name in sys.stdin.read().split():
    parent, _, child = name.rpartition(".")
    module = importlib.import_module(name)
    assert getattr(importlib.import_module(parent), child) is module or not hasattr(module, "__path__"), name
for name, module in list(sys.modules.items()):
    parent, _, child = name.rpartition(".")
    if parent.startswith("hypercache") and module.__name__ == name:
        bound = getattr(sys.modules[parent], child)
        assert bound is module or not isinstance(bound, types.ModuleType), f"a former name has replaced {name}"
"""


def run(program, stdin=""):
    return subprocess.run([sys.executable, "-W", "error", "-c", program], input=stdin, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("former", "present", "name"),
    [
        ("hypercache.auth.handshake", "hypercache.net.auth.handshake", "Handshake"),
        ("hypercache.handlers.heartbeat", "hypercache.net.heartbeat_handler", "HeartbeatHandler"),
        ("hypercache.layers.stack", "hypercache.net.layers.stack", "FrameLayer"),
        ("hypercache.loading.read_through", "hypercache.storage_tier.loading.read_through", "Loaded"),
        ("hypercache.tracing", "hypercache.net.tracing", "Tracer"),
        ("hypercache.cluster.ring_view", "hypercache.replication.ring_view", "RingView"),
        ("hypercache.storage", "hypercache.storage_tier", "StoredRecord"),
        ("hypercache.replication.quorum", "hypercache.replication.quorum.model.pending_writes", "PendingWrites"),
    ],
)
def test_former_name_gives_the_same_object(former, present, name):
    assert run(SAME_OBJECT.format(former=former, present=present, name=name)).stderr == ""


def test_every_released_module_imports_and_hides_no_current_module():
    assert run(IMPORT_ALL, Path(__file__).with_name("released_modules.txt").read_text()).stderr == ""


def test_moved_module_imports_from_its_former_package():
    program = (
        "from hypercache.storage import backends; from hypercache.resp import strings; print(backends.__name__, strings.__name__)"
    )
    assert run(program).stdout == "hypercache.storage_tier.backends.registry hypercache.resp.commands.types.strings\n"


def test_unknown_module_in_a_former_package_is_not_found():
    assert "No module named 'hypercache.auth.nothing'" in run("import hypercache.auth.nothing").stderr


def test_no_current_module_has_a_former_name():
    package = Path(hypercache.__file__).parent
    paths = [package / name.replace(".", "/") for name in MOVED]
    assert [path for path in paths if path.with_suffix(".py").exists() or (path / "__init__.py").exists()] == []


@pytest.mark.parametrize("name", ["added", "all_ok", "in_their_places"])
def test_joiners_that_a_release_documented_keep_their_names(name: str) -> None:
    assert callable(getattr(placement, name))


def test_every_renamed_member_resolves_and_hides_no_current_one():
    for module_name, names in RENAMED.items():
        module = import_module(f"hypercache.{module_name}")
        assert [name for name in names if name in vars(module) or not hasattr(module, name)] == [], module_name
        assert not hasattr(module, "nothing")


@pytest.mark.parametrize(
    ("former", "present"),
    [
        ("net.admin.document:metric_tables", "admin.document:metric_tables"),
        ("client.dialling:Dialler", "client.connector:Connector"),
        ("limits:PARTING_SECONDS", "limits:STEP_DOWN_SECONDS"),
        ("resp.commands:command_info", "resp.commands.server.command:command_info"),
        ("resp.placement:key_places", "resp.placement:key_positions"),
    ],
)
def test_former_member_gives_the_same_object(former, present):
    assert resolve_name(f"hypercache.{former}") is resolve_name(f"hypercache.{present}")


def assigned_names(owner):
    """Return the instance attributes that the methods of a class assign."""
    functions = [inspect.unwrap(each) for each in vars(owner).values() if inspect.isfunction(each)]
    code = [each for function in functions for each in dis.get_instructions(function)]
    # One instruction may load two variables, of which the second is the object.
    loaded = [each.argval[-1] if isinstance(each.argval, tuple) and each.argval else each.argval for each in code]
    return {each.argval for last, each in zip(loaded, code[1:], strict=False) if each.opname == "STORE_ATTR" and last == "self"}


def test_every_renamed_attribute_exists_and_hides_no_current_one():
    for module, classes in ATTRIBUTES.items():
        for name, attributes in classes.items():
            owner = resolve_name(f"hypercache.{module}:{name}")
            source = Path(inspect.getfile(owner)).read_text()
            body = re.split(r"\n(?=[a-z@])", re.split(rf"\nclass {name}\b", source)[1])[0]
            assigned = {each for base in owner.__mro__ for each in assigned_names(base)}
            for former, current in attributes.items():
                assert hasattr(owner, current) or current.split(".")[0] in {*assigned, *owner.__annotations__}, (name, current)
                assert former not in assigned, (name, former)
                assert not re.search(rf"^    (def )?{former}(\(|:| =)", body, re.MULTILINE), (name, former)
                if type(vars(owner)[former]) is AttributeAlias:
                    assert not any(former in assigned_names(each) for each in owner.__subclasses__()), (name, former)


def test_every_renamed_parameter_exists_and_hides_no_current_one():
    for module, functions in PARAMETERS.items():
        for name, keywords in functions.items():
            function = resolve_name(f"hypercache.{module}:{name}")
            parameters = inspect.signature(function.__wrapped__).parameters.keys()
            assert parameters >= set(keywords.values()), name
            assert parameters.isdisjoint(keywords), name


def test_objects_that_a_plugin_gets_have_their_former_members():
    session = EngineClient().session
    keyspace = session.keyspace
    assert session.server.aside is session.server.scheduler
    assert session.store.judge == session.store.update_fast_path
    assert session.store.blank().now_ms == session.store.now_ms
    keyspace.expires_unasked = False
    assert keyspace.expires_actively is False
    keyspace.start_journals(lambda store: None, lapsed=True)
    assert session.store.lapsed == {}
    with pytest.raises(TypeError, match="multiple values"):
        keyspace.start_journals(lambda store: None, lapsed=True, invalidated=True)


def test_backfill_without_the_progress_argument_attaches_itself_to_the_read_through():
    reading = SimpleNamespace()
    backfill = Backfill(None, None, reading, None, members=dict, link_to={}.get, queue_max=1, rate=1, clock=Clock())
    assert (reading.is_complete, reading.is_settled) == (backfill.is_complete, backfill.is_settled)


def test_former_tables_follow_the_current_declarations():
    bounds = import_module("hypercache.config.bounds")
    assert (bounds.LOWEST["resp.databases"], bounds.HIGHEST["tracing.sample"]) == (1, 1)
    assert bounds.CHOICES["log.format"] == ("text", "json")
    examples = {
        "SIZES": "resp.value_max",
        "SHARES": "loading.beta",
        "SECRETS": "storage.url",
        "PATHS": "storage.path",
        "TOLD": "node.name",
    }
    for table, setting in examples.items():
        assert set(getattr(bounds, table)) & set(examples.values()) == {setting}
    assert "key" in resolve_name("hypercache.resp.syntax:SYNTAX")["get"]
    assert b"request_policy:all_shards" in resolve_name("hypercache.resp.tips:TIPS")["dbsize"]


def test_former_helpers_work(tmp_path):
    trace = tracing.root(random.Random(1), 1)
    assert tracing.parse_traceparent(tracing.format_traceparent(trace)).trace_id == tracing.trace_id(trace)
    assert resolve_name("hypercache.persist.segments:is_full")(OSError(errno.ENOSPC, ""))
    assert not resolve_name("hypercache.persist.traces:holds_stores")(tmp_path)
    with pytest.raises(ConfigurationError, match="cannot be read"):
        resolve_name("hypercache.tap:read_config")(str(tmp_path))


def distinct_value(default, number):
    if isinstance(default, msgspec.Struct):
        return msgspec.structs.replace(default)
    return default if isinstance(default, bool | tuple) else type(default)(1000 + number)


@pytest.mark.parametrize("release", COMMITS)
def test_settings_take_the_positional_arguments_of_each_release(release):
    recorded = load(release)["hypercache.config"]
    for name in (name for name in recorded if name.endswith("Settings")):
        section, fields = resolve_name(f"hypercache.config:{name}"), re.findall(r"\w+", recorded[name])
        values = [distinct_value(getattr(section(), field), number) for number, field in enumerate(fields)]
        made = section(*values)
        assert [field for field, value in zip(fields, values, strict=True) if getattr(made, field) is not value] == [], name


def test_ambiguous_positional_arguments_have_the_current_order():
    settings = ClusterSettings("7379", (), 3, 7, 0.5, 2.0, 9.0)
    assert (settings.bootstrap_expect, settings.connect_timeout, settings.busy_timeout) == (3, 9.0, ClusterSettings().busy_timeout)


@pytest.mark.parametrize("release", COMMITS[2:])
def test_command_takes_the_positional_arguments_of_a_release(release):
    command = msgspec.structs.replace(EngineClient().session.server.table.find(b"GET"), calls=5, failures=6, tips="tip")
    made = type(command)(
        *(getattr(command, name) for name in re.findall(r"\w+", load(release)["hypercache.resp.table"]["Command"]))
    )
    assert (made.calls, made.failures, made.tips, made.may_publish) == (5, 6, "tip", False)


def test_sender_with_the_written_argument_skips_superseded_changes():
    taken, link = [], SimpleNamespace(usable=True)
    arguments = {"link": lambda: link, "read": lambda position: succeed([]), "refused": None, "clock": Clock()}
    sender = Sender(1, written=lambda: 7, taken=lambda: taken.append(sender.position), **arguments)
    sender.go()
    assert taken == [7]


def test_stale_writes_work_without_the_records_of_failovers():
    ring = SimpleNamespace(changed=Listeners(), committed=SimpleNamespace(live=(), own_id=1))
    arguments = {"awaited": None, "is_skewed": None, "merges_partitions": False}
    replicator = SimpleNamespace(ring=ring, withholds=lambda node_id: False)
    stale_writes = StaleWrites(None, replicator, SimpleNamespace(failed={}, pending=set()), **arguments)
    assert stale_writes.accepts_unit(SimpleNamespace(node_id=2, boot=1), [])


def test_unit_without_a_request_number_follows_all_records():
    stream = InboundStream(SimpleNamespace(backlog_bytes=0, torn_changes=0), 1)
    stream.applied_records(1, 99)
    stream.applied_parts(UnitHead(5, 0, 0, 0), 1, [])
    assert (stream.position, stream.torn) == (5, False)


def test_cached_function_takes_its_bound_instance():
    @hypercache.cached(ttl=1)
    def page(owner, path): ...

    assert type(page)(page._cache, bound=("ann",)).key("/me") == page.key("ann", "/me")


def test_next_warning_time_of_a_cached_function_delays_its_warnings(caplog):
    shared = resolve_name("hypercache.caching.transports:SharedState")()
    for seconds, count in ((float("inf"), 0), (0.0, 1)):
        shared.next_warning_at = seconds
        shared.recorder.warn("the cache is unavailable")
        assert (len(caplog.records), shared.next_warning_at > 0) == (count, True)


def test_postings_map_terms_to_keys():
    postings = resolve_name("hypercache.search.postings:Postings")()
    keys = [b"%d" % number for number in range(40)]
    for number, key in enumerate(keys):
        postings.add(key, ["all", f"own{number:02}"])
    postings.remove(keys[0], ["all"])
    assert (postings.count("all"), postings.count("none"), postings.estimate_range("own00", "own09")) == (39, 0, 19)
    assert sorted(chain(*postings.keys_of(["all", "own00", "none"]))) == sorted(keys)
    assert list(chain(*postings.keys_in_range("own01", "own03", lambda term: term != "own02"))) == [b"1", b"3"]
    assert set(chain(*postings.keys_in_range(None, None))) == set(keys)
    assert postings.used_bytes > 0
    list(postings.dispose())
    assert postings.count("all") == 0


def test_search_can_test_the_candidates_of_a_snapshot():
    index = Index(parse_schema(b"SCHEMA g TAG".split()))
    for key, tag in ((b"a", b"red"), (b"b", b"blue"), (b"c", b"red")):
        list(index.update(key, {b"g": tag}))
    query = parse_query(index.schema, parse_request([b"idx", b"@g:{red}"], 2))
    assert sorted(chain(*index.postings[0].keys_of(["red"]))) == [b"a", b"c"]
    with index.snapshot(None) as snapshot:
        batches = snapshot.read_all(2)
        first = next(batches)
        list(index.update(b"c", None))
        assert sorted(each.key for each in chain(first, *batches)) == [b"a", b"b", b"c"]
        documents = list(chain(*snapshot.read(query.condition.candidates(index), 2)))
    with pytest.raises(StopIteration) as end:
        next(resolve_name("hypercache.search.execution:select_in_steps")(query, documents))
    assert sorted(each.key for each in end.value.value) == [b"a", b"c"]
