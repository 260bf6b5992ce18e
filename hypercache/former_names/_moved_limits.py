"""Keeps the limits that have moved into the packages readable and assignable as attributes of `hypercache.limits`."""

from __future__ import annotations

import sys
from functools import cache
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Any, Final

HOMES: Final = tuple(
    f"{package}._limits"
    for package in (
        *("admin", "admin.dashboard", "changes", "cli", "client", "cluster", "cluster.clients", "cluster_state", "config"),
        *("external_replicas", "framework", "net", "net.peers", "net.streams", "net.tls", "persistence", "persistence.stores"),
        *("plugin_loader", "proxy", "proxy.filtering", "raft", "raft_driver", "raft_stores", "remote", "replication"),
        *("replication.outbound", "replication.quorum", "replication.stream", "replication.sync", "resp", "resp.execution"),
        *("resp.lua", "roles", "roles.process", "roles.workers", "routing", "scripting", "storage_tier"),
        *("storage_tier.backends", "storage_tier.write_behind", "store", "store_plugins", "transfer", "wire"),
    )
)
"""The modules that have limits which a release had in `hypercache.limits`."""

_shared: set[str] = set()
"""The names that `hypercache.limits` itself defines."""


@cache
def _moved() -> dict[str, tuple[str, object]]:
    """Return the module and the value of each moved limit.

    The files are run without their packages. A package may need optional dependencies, and its modules would read the limits before
    the program can assign them.
    """
    found: dict[str, tuple[str, object]] = {}
    for home in HOMES:
        spec = spec_from_file_location(home, Path(__file__).parents[1].joinpath(*home.split(".")).with_suffix(".py"))
        assert spec is not None
        assert spec.loader is not None
        module = module_from_spec(spec)
        spec.loader.exec_module(module)
        found |= {name: (f"hypercache.{home}", value) for name, value in vars(module).items() if _is_package_limit(name)}
    return found


def _is_package_limit(name: str) -> bool:
    return name.isupper() and name not in _shared


def _pass_on(name: str, value: object) -> None:
    """Assign a moved limit in its module, if that is loaded. Otherwise `take_assigned` does so later."""
    if (home := sys.modules.get(_moved()[name][0])) is not None:
        setattr(home, name, value)


def _has_moved(name: str) -> bool:
    return _is_package_limit(name) and name in _moved()


class _Limits(ModuleType):
    """The class of `hypercache.limits`, which passes assignments on."""

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        if _has_moved(name):
            _pass_on(name, value)

    def __delattr__(self, name: str) -> None:
        # `unittest.mock.patch` ends this way.
        super().__delattr__(name)
        if _has_moved(name):
            _pass_on(name, _moved()[name][1])

    def __dir__(self) -> list[str]:
        return sorted({*vars(self), *_moved()})


def add_moved_limits(module: ModuleType) -> None:
    """Add the moved limits to `hypercache.limits`. They are loaded on first use."""

    def lookup(name: str) -> Any:
        if name == "__all__":
            return [each for each in dir(module) if not each.startswith("_")]
        if not _has_moved(name):
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
        return _moved()[name][1]

    _shared.update(vars(module))
    vars(module)["__getattr__"] = lookup
    module.__class__ = _Limits


def take_assigned(module: ModuleType) -> None:
    """Give one of `HOMES` the values that the program has assigned in `hypercache.limits`."""
    if (limits := sys.modules.get("hypercache.limits")) is not None:
        vars(module).update(
            {name: value for name, value in vars(limits).items() if name in vars(module) and _is_package_limit(name)}
        )
