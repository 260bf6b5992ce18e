"""Different functions of one name never use each other's values, and releases can still read those."""

from __future__ import annotations

import json
import marshal
import pickle
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial, wraps
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest
import redis

from hypercache import cached, cached_batch
from hypercache.caching.identity._sources import program_digest
from tests.caching.support import commands, copy_locally
from tests.conftest import NodeProcess, free_port, wait_until

pytestmark = [pytest.mark.trial, pytest.mark.process]

TEXT = SimpleNamespace(dumps=str.encode, loads=bytes.decode)
"""Any further byte would change its values."""
SERIALIZERS = pytest.mark.parametrize("serializer", [pickle, json, TEXT], ids=["pickle", "json", "text"])

PROGRAM = """
import pathlib, sys, types, redis
from hypercache.caching import cached, cached_batch
client, runs = redis.Redis(port=int(sys.argv[1])), []
OWNER = next(part for part in pathlib.Path(__file__).parts if part in ("billing", "shop"))

@cached(client, ttl=600)
def load(number):
    runs.append(number)
    return OWNER

@cached(client, ttl=600, serializer=types.SimpleNamespace(dumps=str.encode, loads=bytes.decode))
def text():
    runs.append(0)
    return OWNER

@cached_batch(client, ttl=600)
def many(ids):
    runs.append(ids)
    return {OWNER: 1}

print(load.key(1), load(1), text(), *many(["billing", "shop"]), len(runs))
"""


def python(directory: Path, *arguments: object) -> list[str]:
    done = subprocess.run([sys.executable, *map(str, arguments)], cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@pytest.mark.usefixtures("client")
@pytest.mark.parametrize(("path", "start"), [("main", "main.py"), ("main", "-c import main"), ("app/main", "-c import app.main")])
def test_programs_with_the_same_module_do_not_share_values(node: NodeProcess, tmp_path: Path, path: str, start: str) -> None:
    for owner in ("billing", "shop"):
        (tmp_path / owner / "app").mkdir(parents=True)
        (tmp_path / owner / f"{path}.py").write_text(PROGRAM)
    key = cached(ttl=1, name=f"{path.replace('/', '.')}.load")(lambda number: 0).key(1)
    for owner in ("billing", "shop", "billing"):
        assert python(tmp_path / owner, *start.split(" ", 1), node.resp_port) == [key, owner, owner, owner, "3"]
    # However the same file is started, it finds its values.
    assert python(tmp_path / "billing", "-m", path.replace("/", "."), node.resp_port) == [key, *["billing"] * 3, "0"]


COPIED = """
import marshal, sys, redis
from hypercache.caching import cached, cached_batch
from {package}config import (
    OWNER,
)
client, runs = redis.Redis(port=int(sys.argv[1])), []

def load():
    runs.append(1)
    return OWNER

def many(ids):
    return {{load(): 1}}

functions = cached(client, ttl=600)(load), cached_batch(client, ttl=600, serializer=marshal)(many)
print(functions[0](), *functions[1](["billing", "shop"]), len(runs))
"""


@pytest.mark.usefixtures("client")
@pytest.mark.parametrize(
    ("folder", "package", "start"),
    [("app", "app.", "-c import app.main"), ("src", ".", "-m src.main"), ("", "", "-c import main"), ("", "", "main.py")],
)
def test_copies_of_a_program_share_values(node: NodeProcess, tmp_path: Path, folder: str, package: str, start: str) -> None:
    def deploy(directory: str, owner: str, comment: str = "") -> list[str]:
        (root := tmp_path / directory / folder).mkdir(parents=True, exist_ok=True)
        (root / "main.py").write_text(COPIED.format(package=package) + comment)
        (root / "config.py").write_text(f"OWNER = {owner!r}")
        (root / f"{directory}.py").touch()
        return python(tmp_path / directory, *start.split(" ", 1), node.resp_port)

    assert deploy("web", "shop") == ["shop", "shop", "2"]
    assert deploy("worker", "shop") == deploy("web", "shop", "# edited") == ["shop", "shop", "0"]
    assert deploy("other", "billing") == ["billing", "billing", "2"]


SETTINGS = """
import json, logging, os, sys, redis
from pathlib import Path
from hypercache.caching import cached
from app import config
BASE_DIR, ROLE = Path(__file__).parent, Path.cwd().name
OWNER, LATE = config.VALUES["owner"], None
client, log, runs = redis.Redis(port=int(sys.argv[1])), logging.getLogger("app"), []

@cached(client, ttl=600)
def load():
    runs.append(client.ping())
    log.debug("loading")
    return {expression}

def helper():
    return OWNER

class Shop:
    def __init__(self):
        self.values = [config.VALUES]

    def owner(self):
        return self.values[0]["owner"]

LATE = OWNER
runs += [0] * len(ROLE)
print(load(), len(runs) - len(ROLE))
"""


@pytest.mark.usefixtures("client")
@pytest.mark.parametrize(
    ("expression", "copy_runs"),
    [
        *((each, "0") for each in ("OWNER", "LATE", "config.VALUES['owner']", "helper()", "Shop().owner()", "os.environ['OWNER']")),
        ("json.loads((BASE_DIR / 'owner.json').read_text())['owner']", "1"),
    ],
)
def test_copies_share_values_only_if_the_function_uses_equal_settings(
    node: NodeProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, expression: str, copy_runs: str
) -> None:
    def deploy(directory: str, owner: str) -> list[str]:
        (root := tmp_path / directory / "app").mkdir(parents=True)
        (root / "main.py").write_text(SETTINGS.format(expression=expression))
        (root / "config.py").write_text("import json\nwith open('app/owner.json') as file: VALUES = json.load(file)")
        (root / "owner.json").write_text(json.dumps({"owner": owner}))
        monkeypatch.setenv("OWNER", owner)
        return python(tmp_path / directory, "-c", "import app.main", node.resp_port)

    assert [deploy("web", "shop"), deploy("worker", "shop")] == [["shop", "1"], ["shop", copy_runs]]
    assert deploy("other", "billing") == ["billing", "1"]


COPY = """
import functools, json, os, sys, types, redis
from pathlib import Path
from hypercache.caching import cached
IS_WEB, ROOT = Path.cwd().name == "web", Path(__file__).parent
{before}

@cached(redis.Redis(port=int(sys.argv[1])), ttl=600)
def load():
    return {expression}

{after}
print(load(), load.cache_stats().computations)
"""
ENVIRON = "os.environ['OWNER']"
USES = {
    "imported environ": ("from os import environ", "environ['OWNER']", ""),
    "underscore": ("", f"{ENVIRON}.strip('_')", ""),
    "string like a global": ("", f"{ENVIRON}.strip('IS_WEB')", ""),
    "filled later": ("config = {}", "config['owner']", f"config.update(owner={ENVIRON})"),
    "assigned again": ("owner = 'nobody'", "owner", f"owner = {ENVIRON}"),
    "attribute assigned again": (
        "class Shop:\n def __init__(self): self.owner = ''\nshop = Shop()",
        "shop.owner",
        f"shop.owner = {ENVIRON}",
    ),
    "default": (f"def get(owner={ENVIRON}): return owner", "get()", ""),
    "closure": (f"get = (lambda owner: lambda: owner)({ENVIRON})", "get()", ""),
    "table of functions": (f"def get(): return {ENVIRON}\ntable = [get]", "table[0]()", ""),
    "getattr": (f"class Config: owner = {ENVIRON}", "getattr(Config, 'owner')", ""),
    "dict with the directory": (f"config = dict(owner={ENVIRON}, root=ROOT)", "config['owner']", ""),
    "object with the directory": (f"config = types.SimpleNamespace(owner={ENVIRON}, root=ROOT)", "config.owner", ""),
    "lazy global": (f"own = None\ndef get():\n global own\n own = own or {ENVIRON}\n return own", "get()", "IS_WEB and get()"),
    "cached_property": (
        f"class Shop:\n @functools.cached_property\n def owner(self): return {ENVIRON}\nshop = Shop()",
        "shop.owner",
        "IS_WEB and shop.owner",
    ),
    "counter": (f"counts = dict(a=0)\ndef get():\n counts['a'] += 1\n return {ENVIRON}", "get()", "IS_WEB and get()"),
    "dict with a counter, filled later": (
        "config = dict(calls=0)\ndef get():\n config['calls'] += 1\n return config['owner']",
        "get()",
        f"config['owner'] = {ENVIRON}\nIS_WEB and get()",
    ),
    "deep attribute": (f"N = types.SimpleNamespace\nconfig = N(a=N(b=N(owner={ENVIRON})))", "config.a.b.owner", ""),
    "namespace filled later": ("config = types.SimpleNamespace()", "config.owner", f"config.owner = {ENVIRON}"),
    "large": (f"rows = [{ENVIRON}] * 2000", "rows[0]", ""),
    "chosen function": (f"def shop(): return 'shop'\ndef billing(): return 'billing'\nget = globals()[{ENVIRON}]", "get()", ""),
    "special method": (f"class Rows:\n def __getitem__(self, _): return {ENVIRON}\nrows = Rows()", "rows[0]", ""),
    "dataclass with a counter": (
        f"""from dataclasses import dataclass, field
@dataclass
class Shop:
    owner: str
    calls: int = field(default_factory=int)
    def get(self):
        self.calls += 1
        return self.owner
shop = Shop({ENVIRON})""",
        "shop.get()",
        "IS_WEB and shop.get()",
    ),
    "named tuple and enum": (
        f"import enum, typing\nclass Kind(enum.Enum): A = 1\nclass Row(typing.NamedTuple): owner: str\nrow = Row({ENVIRON})",
        "Kind.A.value and row.owner",
        "",
    ),
    "decorated helper": (f"@functools.cache\ndef get():\n import json\n return json.loads(json.dumps({ENVIRON}))", "get()", ""),
    "assigned after an invalidation": ("owner = None", "owner", f"IS_WEB and load.invalidate()\nowner = {ENVIRON}"),
    "client of the cache": ("other = redis.Redis(port=int(sys.argv[1]))", f"other.ping() and {ENVIRON}", ""),
}
DATABASE = f"""import sqlite3
db = sqlite3.connect('own.db')
db.executescript(f"CREATE TABLE t AS SELECT '{{{ENVIRON}}}'")
Path('own.txt').write_text({ENVIRON})
def row(connection): return connection.execute('SELECT * FROM t').fetchone()[0]
"""
CACHE = "cached(redis.Redis(port=int(sys.argv[1])), ttl=600, ignore='given')"
INCOMPARABLE = {
    "connection": ("", "row(db)", ""),
    "nested": ("config = dict(all=[types.SimpleNamespace(one=db)])", "row(config['all'][0].one)", ""),
    "bound method": ("run = db.execute", "run('SELECT * FROM t').fetchone()[0]", ""),
    "opened by the call": ("", "row(sqlite3.connect('own.db'))", ""),
    "imported by the call": ("def get():\n from sqlite3 import connect\n return connect('own.db')", "row(get())", ""),
    "thread-local": ("import threading\nlocal = threading.local()\nlocal.one = db", "row(local.one)", ""),
    "file": ("", "open('own.txt').read()", ""),
    "relative path": ("path = Path('own.txt')", "path.read_text()", ""),
    "computed variable": ("", "os.environ.get('owner'.upper())", ""),
    "other Redis database": (
        f"other = redis.Redis(port=int(sys.argv[1]), db=1 + IS_WEB)\nother.set('a', {ENVIRON})",
        "other.get('a').decode()",
        "",
    ),
    "lazy object": (
        "class Lazy:\n __class__ = property(lambda self: print('loaded'))\nobjects = [Lazy()]",
        f"objects and {ENVIRON}",
        "",
    ),
    "closure": ("", "0", f"def make(held):\n def get(given=0): return row(held)\n return get\nload = {CACHE}(make(db))"),
    "function attribute": ("def get(): return get.one\nget.one = db", "row(get())", ""),
    "singledispatch": ("get = functools.singledispatch(lambda _: 0)\nget.register(int, lambda _: row(db))", "get(1)", ""),
    "table of paths": ("paths = {1: ROOT.parent / 'own.txt'}", "paths[1].read_text()", ""),
    "class as an argument": (
        "class Model: objects = db",
        "0",
        f"@{CACHE}\ndef get(model, given=0): return row(model.objects)\nload = get.__get__(Model)",
    ),
    "ignored default": ("", "0", f"def get(given=db): return row(given)\nload = {CACHE}(get)"),
    "ignored argument": ("", "0", f"@{CACHE}\ndef get(given): return row(given)\nload = get.__get__(db)"),
}


@pytest.fixture
def deploy_copy(node: NodeProcess, client: redis.Redis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    def deploy(directory: str, owner: str, before: str, expression: str, after: str) -> list[str]:
        (root := tmp_path / directory / "app").mkdir(parents=True)
        (root / "main.py").write_text(COPY.format(before=before, expression=expression, after=after))
        monkeypatch.setenv("OWNER", owner)
        monkeypatch.setenv("_", directory)
        return python(tmp_path / directory, "-c", "import app.main", node.resp_port)

    return deploy


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_setting_separates_copies_and_state_does_not(deploy_copy: Any, use: tuple[str, ...]) -> None:
    results = [deploy_copy(*each, *use) for each in (("web", "shop"), ("worker", "shop"), ("other", "billing"))]
    assert results == [["shop", "1"], ["shop", "0"], ["billing", "1"]]


@pytest.mark.parametrize("use", INCOMPARABLE.values(), ids=INCOMPARABLE)
def test_what_cannot_be_compared_separates_copies(deploy_copy: Any, use: tuple[str, ...]) -> None:
    results = [deploy_copy(*each, DATABASE + use[0], *use[1:]) for each in (("web", "shop"), ("other", "billing"))]
    assert results == [["shop", "1"], ["billing", "1"]]


def test_directory_within_a_setting_separates_copies_if_the_function_names_it(deploy_copy: Any) -> None:
    use = ("config = dict(paths=types.SimpleNamespace(root=ROOT))", "config['paths'].root.parent.name", "")
    assert [deploy_copy(each, "shop", *use) for each in ("web", "worker")] == [["web", "1"], ["worker", "1"]]


@pytest.mark.parametrize(
    ("source", "changed"),
    [
        ("from.config import OWNER", "config.py"),
        ("from app.config \\\n    import OWNER", "config.py"),
        ("from app import (\n    models,  # (old)\n    config,\n)", "config.py"),
        ("from . import(config)", "config.py"),
        ("", "__init__.py"),
    ],
)
def test_programs_that_differ_in_an_imported_module_are_not_copies(tmp_path: Path, source: str, changed: str) -> None:
    def digest(owner: str) -> str | None:
        (root := tmp_path / owner / "app").mkdir(parents=True)
        (root / "main.py").write_text(source)
        (root / changed).write_text(f"OWNER = {owner!r}")
        return program_digest(str(root / "main.py"), "app")

    assert digest("shop") != digest("billing")


@pytest.mark.usefixtures("client")
def test_files_that_one_process_loads_under_one_name_do_not_share_values(
    node: NodeProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "argv", ["", str(node.resp_port)])
    for owner in ("billing", "shop"):
        (tmp_path / owner).mkdir()
        (path := tmp_path / owner / "main.py").write_text(PROGRAM)
        exec(compile(PROGRAM, path, "exec"), module := {"__name__": "main", "__file__": str(path)})
        with module["client"]:
            assert module["load"](1) == owner


CLOSURE = """
import sys, threading, redis
from hypercache.caching import cached

class Api:
    def __init__(self, user):
        self.user, self.lock, self.runs = user, threading.Lock(), 0

def create(api, client, log):
    @cached(client, ttl=600)
    def me():
        log.append(client.ping())
        return api.user
    return me

log = []
print(create(Api(sys.argv[2]), redis.Redis(port=int(sys.argv[1])), log)(), len(log))
"""


@pytest.mark.usefixtures("client")
def test_processes_share_the_values_of_equal_closures_only(node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "main.py").write_text(CLOSURE)
    results = [python(tmp_path, "main.py", node.resp_port, user) for user in ("ann", "ann", "bob")]
    assert results == [["ann", "1"], ["ann", "0"], ["bob", "1"]]


CAPTURED: dict[str, Any] = {
    "string": (lambda user: user, lambda held: held),
    "list": (lambda user: [user] * (user == "bob"), lambda held: held[0] if held else "ann"),
    "object": (lambda user: SimpleNamespace(user=user), lambda held: held.user),
    "deep object": (lambda user: SimpleNamespace(a=SimpleNamespace(user=user)), lambda held: held.a.user),
    "function": (lambda user: lambda: user, lambda held: held()),
    "built-in object": (lambda user: memoryview(user.encode()).tobytes, lambda held: held().decode()),
    "large": (lambda user: [user] * 2000, lambda held: held[0]),
}


@SERIALIZERS
@pytest.mark.parametrize("captured", CAPTURED)
def test_closures_do_not_share_values(client: redis.Redis, captured: str, serializer: Any) -> None:
    hold, read = CAPTURED[captured]

    def create(held: Any) -> Any:
        @cached(client, ttl=60, serializer=serializer)
        def me() -> str:
            return read(held)

        return me

    ann, bob = create(hold("ann")), create(hold("bob"))
    assert [ann(), ann(), bob(), bob(), ann(), ann.cache_stats().hits] == ["ann", "ann", "bob", "bob", "ann", 1]
    assert (bob.invalidate(), client.dbsize()) == (True, 0)


def test_closures_over_connections_and_later_variables_do_not_share_values(client: redis.Redis) -> None:
    def create(db: sqlite3.Connection, suffix: str) -> Any:
        @cached(client, ttl=60, local=10)
        def version() -> str:
            return f"{db.execute('PRAGMA user_version').fetchone()[0]}{later}"

        later = suffix
        return version

    with closing(sqlite3.connect(":memory:")) as first, closing(sqlite3.connect(":memory:")) as second:
        second.execute("PRAGMA user_version = 2")
        functions = [create(first, "a"), create(first, "b"), create(second, "a")]
        copy_locally(functions[0])
        assert [each() for each in functions * 2] == ["0a", "0b", "2a"] * 2


def load(number: int) -> str:
    return str(number)


@SERIALIZERS
def test_definitions_and_wrappers_of_one_name_do_not_share_values(client: redis.Redis, serializer: Any) -> None:
    def other(number: int) -> str:
        return "other"

    def suffixed(suffix: str) -> Any:
        return wraps(load)(lambda number: load(number) + suffix)

    other.__qualname__ = load.__qualname__
    plain = [load, other, suffixed("a"), suffixed("b"), lambda number: "lambda"]
    wraps(load)(plain[-1])
    functions = [cached(client, ttl=60, serializer=serializer)(each) for each in plain]
    assert [each(1) for each in functions * 2] == [each(1) for each in plain * 2]


class Api:
    def __init__(self, user: str) -> None:
        self.user = user

    def __call__(self, path: str) -> str:
        return self.user + path


@pytest.mark.parametrize("bind", [Api, lambda user: Api(user).__call__, lambda user: partial(lambda a, b: a + b, user)])
def test_name_does_not_hide_the_objects_that_a_function_is_bound_to(client: redis.Redis, bind: Any) -> None:
    functions = [cached(client, ttl=60, name="api")(bind(user)) for user in ("ann", "bob", "bob")]
    assert ([each("/") for each in functions], functions[2].cache_stats().hits) == (["ann/", "bob/", "bob/"], 1)


def test_name_lets_different_functions_share_values(client: redis.Redis) -> None:
    assert [cached(client, ttl=60, name="f")(each)() for each in (lambda: 1, lambda: 2)] == [1, 1]


def test_closures_do_not_share_a_computation_during_an_outage() -> None:
    down, started = redis.Redis(port=free_port(), retry=None), set()

    def create(user: str) -> Any:
        @cached(down, ttl=60)
        def me() -> str:
            started.add(user)
            wait_until(lambda: len(started) == 2, 20)
            return user

        return me

    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(lambda user: create(user)(), ["ann", "bob"])) == ["ann", "bob"]


@pytest.mark.parametrize("kind", [redis.Redis, redis.RedisCluster])
@pytest.mark.parametrize("serializer", [pickle, json, marshal, TEXT], ids=["pickle", "json", "marshal", "text"])
def test_marked_values_are_shared_with_the_release(
    node: NodeProcess, client: redis.Redis, released: ModuleType, serializer: Any, kind: Any
) -> None:
    runs: list[Any] = []

    def one(number: int) -> str:
        runs.append(number)
        return "é"

    def many(ids: list[int]) -> dict[int, str]:
        runs.append(ids)
        return {each: "é" for each in ids if each > 0}

    with closing(kind("127.0.0.1", node.resp_port)) as own:
        options = {"ttl": 60, "serializer": serializer, "fail_open": False}
        ours = cached(own, **options)(one), cached_batch(own, **options)(many)
        theirs = released.cached(own, **options)(one), released.cached_batch(own, **options)(many)
        for number, (writer, reader) in enumerate([(ours, theirs), (theirs, ours)], 1):
            for single, batch in (writer, reader, writer):
                assert (single(number), batch([number, -number])) == ("é", {number: "é"})
    assert runs == [1, [1, -1], 2, [2, -2]]


@pytest.mark.parametrize("serializer", [pickle, json])
def test_hit_of_a_marked_value_is_one_command(client: redis.Redis, serializer: Any) -> None:
    @cached(client, ttl=60, serializer=serializer)
    def name() -> str:
        return serializer.__name__

    name()
    client.config_resetstat()
    assert (name(), commands(client)) == (serializer.__name__, {"hypercache.fetch": 1})


@SERIALIZERS
def test_old_value_of_another_closure_does_not_replace_an_exception(client: redis.Redis, serializer: Any) -> None:
    def create(user: str) -> Any:
        @cached(client, ttl=100, stale_if_error=100, serializer=serializer)
        def me() -> str:
            return {"ann": "ann"}[user]

        return me

    ann = create("ann")
    client.expire(ann() and ann.key(), 100)
    with pytest.raises(KeyError):
        create("bob")()
    client.expire(ann.key(), 200)
    with pytest.raises(KeyError):
        create("bob")()
    assert (ann(), ann.cache_stats().hits) == ("ann", 1)


class Site:
    def __init__(self, client: redis.Redis, held: Any, read: Any) -> None:
        self.get = cached(client, ttl=60)(self.get)  # type: ignore[method-assign]
        self.held, self.read = held, read

    def get(self, path: str) -> str:
        return f"{path} of {self.read(self.held)}"


@pytest.mark.parametrize("captured", CAPTURED)
def test_bound_methods_of_plain_objects_do_not_share_values(client: redis.Redis, captured: str) -> None:
    hold, read = CAPTURED[captured]
    ann, bob = Site(client, hold("ann"), read), Site(client, hold("bob"), read)
    assert [each.get("/me") for each in (ann, ann, bob, ann)] == ["/me of ann", "/me of ann", "/me of bob", "/me of ann"]
    assert (ann.get.cache_stats().hits, bob.get.invalidate("/me")) == (1, True)  # type: ignore[attr-defined]


def test_objects_that_differ_only_after_their_first_calls_do_not_share_values(client: redis.Redis) -> None:
    sites = {user: Site(client, "guest", str) for user in ("ann", "bob")}
    for user, site in sites.items():
        site.get("/login")
        site.held = user
    assert [each.get("/me") for each in sites.values()] == ["/me of ann", "/me of bob"]


BOUND = """
import io, sys, types, redis
from hypercache.caching import cached
client, runs = redis.Redis(port=int(sys.argv[1])), []

class Api:
    def __init__(self, user):
        self.get = cached(client, ttl=600)(self.get)
        self.session = types.SimpleNamespace(login=io.StringIO(user) if sys.argv[3] == "hidden" else user)

    def get(self):
        runs.append(1)
        return self.session.login.getvalue() if sys.argv[3] == "hidden" else self.session.login

print(Api(sys.argv[2]).get(), len(runs))
"""


@pytest.mark.usefixtures("client")
@pytest.mark.parametrize(("state", "second_runs"), [("plain", "0"), ("hidden", "1")])
def test_processes_share_the_values_of_equal_objects_only(node: NodeProcess, tmp_path: Path, state: str, second_runs: str) -> None:
    (tmp_path / "main.py").write_text(BOUND)
    results = [python(tmp_path, "main.py", node.resp_port, user, state) for user in ("ann", "ann", "bob")]
    assert results == [["ann", "1"], ["ann", second_runs], ["bob", "1"]]
