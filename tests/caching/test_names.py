"""A function is cached under a name that identifies it, or it is refused."""

import functools
import importlib
import subprocess
import sys
from functools import partial, wraps
from typing import TYPE_CHECKING, Any

import pytest

from hypercache import cached, cached_batch

if TYPE_CHECKING:
    from pathlib import Path


def orders(db: Any, user: Any = None, page: int = 1) -> Any:
    return db, user, page


def with_database(function: Any) -> Any:
    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function("db", *args, **kwargs)

    return wrapper


def closure(tenant: str) -> Any:
    def load() -> str:
        return tenant

    return load


def local_function() -> Any:
    def load() -> None: ...

    return load


def renamed(function: Any) -> Any:
    function.__name__ = function.__qualname__ = "load"
    return function


def defined_in(module: str) -> Any:
    variables = {"__name__": module}
    exec("def load(): ...", variables)
    return variables["load"]


class Api:
    def __init__(self, user: str) -> None:
        self.user = user

    def get(self, path: str = "/") -> str:
        return self.user

    __call__ = get


class KeyedApi(Api):
    def __cache_key__(self) -> str:
        return self.user

    @cached(ttl=1)
    def page(self) -> str:
        return super().get()


UNIDENTIFIED = {
    "closure": closure("ann"),
    "renamed closure": renamed(closure("ann")),
    "lambda": lambda: 0,
    "local function": local_function(),
    "renamed local function": renamed(local_function()),
    "partial": partial(orders, "password"),
    "bound method": KeyedApi("ann").get,
    "bound method of a built-in type": {}.copy,
    "callable object": Api("ann"),
    "wrapper": with_database(orders),
    "wrapper in C": functools.cache(local_function()),
}


@pytest.mark.parametrize("kind", UNIDENTIFIED)
def test_function_that_its_name_does_not_identify_requires_a_name(kind: str) -> None:
    for decorator in (cached, cached_batch):
        with pytest.raises(ValueError, match=r"^[^\n]* which its name does not identify; pass name=") as caught:
            decorator(ttl=1)(UNIDENTIFIED[kind])
        assert "password" not in str(caught.value)
    assert cached(ttl=1, name=kind)(UNIDENTIFIED[kind]).key().startswith(f"{kind}:")


def test_method_that_calls_super_needs_no_name() -> None:
    assert KeyedApi("ann").page.key() != KeyedApi("bob").page.key()
    assert KeyedApi("ann").page.key().startswith(f"{__name__}.KeyedApi.page:")


SCRIPT = """
from dataclasses import dataclass
from hypercache import cached
@dataclass
class User: ...
@cached(ttl=1, secret="secret")
def load(user): ...
print(load.key(User()))
"""


@pytest.mark.medium
def test_script_has_the_name_of_its_module_and_code_without_a_file_has_none(tmp_path: Path) -> None:
    def run(*arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([sys.executable, *arguments], input=SCRIPT, cwd=tmp_path, capture_output=True, text=True)

    for name in ("report", "other"):
        (tmp_path / f"{name}.py").write_text(SCRIPT)
    (key,) = {run(*each).stdout for each in (["report.py"], ["-m", "report"], ["-c", "import report"])}
    assert key.startswith("report.load:")
    assert run("other.py").stdout.startswith("other.load:")
    for arguments in (["-c", SCRIPT], ["-"]):
        assert "pass name=" in run(*arguments).stderr


def test_second_function_of_a_name_is_refused() -> None:
    first, second = defined_in("twice"), defined_in("twice")
    assert cached(ttl=1)(first).key() == cached(ttl=2)(first).key()
    with pytest.raises(ValueError, match=r"already named twice\.load; pass name="):
        cached(ttl=1)(second)


def test_module_may_be_reloaded_but_not_replaced_by_another_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for folder in "ab":
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "reloaded.py").write_text("from hypercache import cached\n@cached(ttl=1)\ndef load(): ...")
    monkeypatch.syspath_prepend(tmp_path / "a")
    module = importlib.import_module("reloaded")
    assert module.load.key() == importlib.reload(module).load.key()
    del sys.modules["reloaded"]
    monkeypatch.syspath_prepend(tmp_path / "b")
    with pytest.raises(ValueError, match="pass name="):
        importlib.import_module("reloaded")


@pytest.mark.parametrize("options", [{}, {"key": lambda *args, **kwargs: 0}], ids=["arguments", "key"])
@pytest.mark.parametrize(
    "bind",
    [KeyedApi, lambda user: KeyedApi(user).get, lambda user: partial(orders, user), lambda user: partial(lambda **_: 0, user=user)],
)
def test_name_does_not_hide_a_bound_value_that_has_a_key(bind: Any, options: dict[str, Any]) -> None:
    ann, again, bob = (cached(ttl=1, name="f", **options)(bind(user)).key() for user in ("ann", "ann", "bob"))
    assert ann == again != bob


@pytest.mark.parametrize("bind", [lambda api: api, lambda api: api.get, lambda api: partial(orders, api)])
def test_name_stands_for_one_object_without_a_key(bind: Any, request: pytest.FixtureRequest) -> None:
    decorate, ann = cached(ttl=1, name=request.node.name), Api("ann")
    assert decorate(bind(ann)).key() == decorate(bind(ann)).key()
    del ann
    with pytest.raises(ValueError, match="already bound to another Api; give each its own name="):
        decorate(bind(Api("bob")))


def test_ignored_object_of_a_bound_method_does_not_count() -> None:
    assert len({cached(ttl=1, name="f", ignore="self")(kind(user).get).key() for kind in (Api, KeyedApi) for user in "ab"}) == 1


def test_calls_behind_a_decorator_count_as_they_are_written() -> None:
    key = cached(ttl=1, name="f")(with_database(orders)).key
    assert len({key("ann"), key(db="ann"), key("ann", None), key("ann", page=1), key(page=1, db="ann"), key(db="ann", page=1)}) == 6


@pytest.mark.parametrize(
    ("decorator", "options"),
    [
        (cached, {"ignore": "db"}),
        (cached, {"key": lambda db, user, page: user}),
        (cached, {"tags": "user:{user}"}),
        (cached, {"tags": lambda db, user, page: user}),
        (cached_batch, {"ids": "user"}),
    ],
)
def test_option_that_names_a_parameter_behind_a_decorator_requires_supplied(decorator: Any, options: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="pass supplied="):
        decorator(ttl=1, name="f", **options)(with_database(orders))
    function = decorator(ttl=1, name="f", supplied="db", **options)(with_database(orders))
    key = function.key if decorator is cached else function.keys
    assert key(["ann"]) == key(user=["ann"], page=1) != key(["bob"])


def test_supplied_parameter_counts_if_the_caller_passes_it() -> None:
    key = cached(ttl=1, name="f", supplied="db")(with_database(orders)).key
    assert len({key("ann"), key("ann", db="replica"), key("ann", db=None)}) == 3


def test_invalidation_of_too_many_spellings_requires_supplied() -> None:
    function = cached(ttl=1, name="f")(functools.cache(lambda a, b, c, d, e, f, g: 0))
    with pytest.raises(ValueError, match="pass supplied="):
        function.invalidate(*range(7))


def test_object_with_an_asynchronous_call_is_cached_as_a_coroutine_function() -> None:
    class Loader:
        async def __call__(self) -> None: ...

    assert type(cached(ttl=1, name="loader", ignore="self")(Loader())).__name__ == "AsyncCachedFunction"
