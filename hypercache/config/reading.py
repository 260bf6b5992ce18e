"""Settings out of all the places where they may be written: options count more than the environment, that more than the file."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import PurePath
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from hypercache.config.choices import did_you_mean
from hypercache.config.saved_text import read_text
from hypercache.config.sections import Settings, secret_names, setting_names
from hypercache.config.toml import statements
from hypercache.config.values import refuse, typed
from hypercache.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Iterable

VARIABLE: Final = "HYPERCACHE_"
"""What the names of environment variables begin with."""

_FILE: Final = "HYPERCACHE_CONFIG"
"""The variable that names the file with the settings."""

_NO_SETTINGS: Final = frozenset((_FILE, "HYPERCACHE_PURE"))

_OF_KUBERNETES: Final = re.compile(r"HYPERCACHE_(\w+_)?(SERVICE_(HOST|PORT\w*)|PORT(_\d+_(TCP|UDP|SCTP)\w*)?)")
"""Variables that every container gets for a service that is called hypercache."""

_ALIKE: Final = 0.8
_IN_FILE, _IN_ENVIRONMENT, _OPTION = range(3)
_SETTING: Final = re.compile(r"\b[a-z_]+\.[a-z_]+\b")


class Written(msgspec.Struct, frozen=True):
    """A value as somebody wrote it."""

    value: Any  # as TOML has it, or a text
    place: str  # where it stands, for errors: ``node.toml:5``, ``--set``; empty where there is nothing to say
    rank: int  # how much it counts: the file least, options most


class Reading(msgspec.Struct, frozen=True):
    """Settings, and what there is to say of them."""

    settings: Settings  # where a value is at fault they have the default
    origins: Mapping[str, str] = {}  # by setting, where its value stands; what has its default is not among them
    faults: tuple[str, ...] = ()  # what is wrong, a line each
    misread: frozenset[str] = frozenset()  # the settings that the faults are about
    remarks: tuple[str, ...] = ()  # what is odd, and stops nobody

    def placed(self, fault: str) -> str:
        """Return a fault that was found later behind the place of the first setting that it names, or of one in that section."""
        named = names_in(fault)
        sections = tuple(f"{name.partition('.')[0]}." for name in named)
        near = [name for name in self.origins if name.startswith(sections)]
        place = next((self.origins[name] for name in (*named, *near) if self.origins.get(name)), "")
        return f"{place}: {fault}" if place else fault


def names_in(text: str) -> list[str]:
    """Return the settings that a text names, in its order."""
    return [name for name in _SETTING.findall(text) if name in setting_names()]


def load_settings(text: str = "", overrides: Iterable[str] = ()) -> Settings:
    """Return the settings of a TOML text and of overrides.

    Missing settings have their defaults. Overrides are ``section.key=value`` each; later ones win. Raises ConfigurationError for
    unknown, ill-typed or out-of-range settings; the text lists all of them.
    """
    draft = _Draft()
    draft.add_text(text, "")
    draft.add_overrides(overrides, "")
    reading = draft.settled()
    if reading.faults:
        raise ConfigurationError("\n".join(reading.faults))
    return reading.settings


def read_settings(
    file: str | None,
    overrides: Iterable[str] = (),
    *,
    environment: Mapping[str, str] = MappingProxyType({}),
    options: Iterable[tuple[str, str, str]] = (),
) -> Reading:
    """Return the settings that a process is started with.

    ``file`` is the path of a TOML file, by default the one that ``HYPERCACHE_CONFIG`` names. ``overrides`` come from ``--set``:
    ``section.key=value`` each, later ones win. ``options`` outrank all else: triples of option, setting and value.
    """
    draft = _Draft()
    path = file if file is not None else environment.get(_FILE, "")
    if path:
        draft.add_file(path)
    draft.add_environment(environment)
    draft.add_overrides(overrides, "--set")
    for option, name, value in options:
        draft.add(name, Written(value, option, _OPTION))
    return draft.settled()


def given_settings(values: Mapping[str, Any], file: str | None = None) -> Reading:
    """Return the settings that a program gives.

    ``values`` go by name, ``{"memory.maxmemory": "1gb"}``, and may be numbers, paths or lists of texts. They outrank the TOML
    ``file``.
    """
    draft = _Draft()
    if file is not None:
        draft.add_file(file)
    for name, value in values.items():
        draft.add(name, Written(_plain(value), "", _OPTION))
    return draft.settled()


def _plain(value: Any) -> Any:
    if isinstance(value, PurePath):
        return str(value)
    return [_plain(each) for each in value] if isinstance(value, tuple | list) else value


class _Draft:
    """Settings while they are gathered, from what counts least to what counts most."""

    def __init__(self) -> None:
        self._written: dict[str, Written] = {}
        self._faults: list[str] = []
        self._remarks: list[str] = []
        self._misread: set[str] = set()

    def add(self, name: str, written: Written) -> None:
        """Take a value, unless there is no such setting."""
        if name in setting_names():
            self._written[name] = written
        else:
            self._complain(written.place, f"unknown setting {name}{_nearest(name)}")

    def add_file(self, path: str) -> None:
        try:
            text = read_text(path, "the configuration file")
        except ConfigurationError as error:
            self._faults.append(str(error))
        else:
            self.add_text(text, path)

    def add_text(self, text: str, source: str) -> None:
        found, faults = statements(text)
        for fault in faults:
            self._complain(_place(source, fault.line), fault.reason, fault.name)
        for each in found:
            place = _place(source, each.line)
            if "." in each.name:
                self.add(each.name, Written(each.value, place, _IN_FILE))
            else:
                self._complain(place, f"{each.name!r} stands outside of any section{_nearest(each.name)}")

    def add_environment(self, environment: Mapping[str, str]) -> None:
        """Take what variables say; an empty one says nothing."""
        settings = {f"{VARIABLE}{name.replace('.', '_').upper()}": name for name in setting_names()}
        for variable, value in environment.items():
            if not value or not variable.startswith(VARIABLE) or variable in _NO_SETTINGS:
                continue
            if variable in settings:
                self.add(settings[variable], Written(value, variable, _IN_ENVIRONMENT))
            elif not _OF_KUBERNETES.fullmatch(variable):
                hint = did_you_mean(variable, settings, _ALIKE)
                self._remarks.append(f"the environment variable {variable} is no setting{hint}")

    def add_overrides(self, overrides: Iterable[str], place: str) -> None:
        """Take ``section.key=value`` each."""
        for override in overrides:
            name, equals, value = override.partition("=")
            if equals:
                self.add(name.strip().lower().replace("-", "_"), Written(value.strip(), place, _OPTION))
            else:
                self._faults.append(f"{override!r} is no override; write section.key=value")

    def settled(self) -> Reading:
        for name in secret_names():
            self._read_secret(name)
        sections: dict[str, dict[str, Any]] = {}
        for name, written in self._written.items():
            section, _, key = name.partition(".")
            try:
                sections.setdefault(section, {})[key] = typed(name, setting_names()[name], written.value)
            except ConfigurationError as error:
                self._complain(written.place, str(error))
        defaults = Settings()
        changed = {section: replace(getattr(defaults, section), **content) for section, content in sections.items()}
        origins = {name: written.place for name, written in self._written.items()}
        return Reading(replace(defaults, **changed), origins, tuple(self._faults), frozenset(self._misread), tuple(self._remarks))

    def _read_secret(self, name: str) -> None:
        """Read a secret that stands in a file of its own, unless what counts more says it outright."""
        said, in_file = self._written.get(name), self._written.get(f"{name}_file")
        if in_file is None or not in_file.value:
            return
        if said is not None and said.value and said.rank >= in_file.rank:
            if said.rank == in_file.rank:
                self._complain(in_file.place, f"{name}_file gives what {name} says already{_at(said.place)}; leave one of them")
            del self._written[f"{name}_file"]
            return
        try:
            path = typed(f"{name}_file", str, in_file.value)
            lines = [line for line in read_text(path, f"{name}_file").split("\n") if line]
            # Spaces are part of a secret, but a further line of spaces is blank.
            secret, *others = [line for line in lines if line.strip()] or lines or [""]
            if not secret or others:
                refuse(f"{name}_file", path, "must hold the secret alone, in one line")
        except ConfigurationError as error:
            self._complain(in_file.place, str(error), name)
            del self._written[f"{name}_file"]
        else:
            self._written[name] = Written(secret, in_file.place, in_file.rank)

    def _complain(self, place: str, reason: str, name: str = "") -> None:
        self._faults.append(f"{place}: {reason}" if place else reason)
        self._misread.update((name, *names_in(reason)))


def _place(source: str, line: int) -> str:
    return f"{source}:{line}" if source else f"line {line}"


def _at(place: str) -> str:
    return f" ({place})" if place else ""


def _nearest(name: str) -> str:
    """Return the end of an error that names a setting that looks alike, or is called so in another section."""
    names = setting_names()
    key = name.rpartition(".")[2]
    return did_you_mean(name, names) or did_you_mean(name, [full for full in names if full.partition(".")[2] == key])
