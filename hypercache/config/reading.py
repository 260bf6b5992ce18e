"""Reads settings from all sources. Options override the environment, which overrides the file."""

import re
import tomllib
from collections.abc import Mapping
from operator import attrgetter
from pathlib import PurePath
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from hypercache.config._issuers import ISSUER_SETTING, ISSUER_VARIABLE
from hypercache.config._secret_files import read_secret
from hypercache.config._timeouts import derive_timeouts
from hypercache.config.choices import did_you_mean
from hypercache.config.saved_text import read_text
from hypercache.config.sections import Settings, secret_names, setting_names, setting_specs
from hypercache.config.toml import assignments
from hypercache.config.values import typed
from hypercache.errors import ConfigurationError
from hypercache.masking import masked_in
from hypercache.releases import LOWEST_LEVEL

if TYPE_CHECKING:
    from collections.abc import Iterable

VARIABLE: Final = "HYPERCACHE_"
"""The prefix of environment variables."""

_FILE: Final = "HYPERCACHE_CONFIG"
"""The variable that names the configuration file."""

_NO_SETTINGS: Final = frozenset((_FILE, "HYPERCACHE_URL", "HYPERCACHE_SECRET", "HYPERCACHE_TOKEN_FILE"))

_KUBERNETES_VARIABLE: Final = re.compile(r"HYPERCACHE_(\w+_)?(SERVICE_(HOST|PORT\w*)|PORT(_\d+_(TCP|UDP|SCTP)\w*)?)")
"""Variables that Kubernetes sets in every container if a service is named hypercache."""

_ERRORS_OF_UNQUOTED_TEXT: Final = ("Invalid value", "Expected newline or end of document after a statement")

_REMOVED: Final = MappingProxyType(
    {
        "cluster.on_partition": "a node that is cut off from the majority always refuses commands",
        "search.relevance": "text queries are always ranked and stemmed",
        "resp.replica_json": "add json to resp.replica_supports",
        "cluster.routing": "resp.listen always forwards commands, and resp_cluster.listen replies -MOVED",
        "resp.standalone": "resp.listen is always a standalone server, and resp_cluster.listen is a Redis Cluster",
        "proxy.coalesce": "a proxy sends every read to a node, unless it has a near cache",
    }
)
"""What applies instead of each setting of the previous release that is gone. A node ignores it, so that an upgrade goes on."""

_MIN_SIMILARITY: Final = 0.8
_IN_FILE, _IN_ENVIRONMENT, _OPTION = range(3)
_NAME: Final = re.compile(r"\s*[\w.-]*\s*")
_PLUGIN_SETTING: Final = re.compile(r"\bplugins\.\w+\.[\w.]*\w")
_SETTING: Final = re.compile(r"\b[a-z_]+\.[a-z_]+\b")


class Written(msgspec.Struct, frozen=True):
    """An unparsed value and its origin."""

    value: Any  # a TOML value, or a string
    place: str  # the origin for errors: ``node.toml:5``, ``--set``; may be empty
    rank: int  # precedence: lowest for the file, highest for options


class Reading(msgspec.Struct, frozen=True):
    """The result of reading settings."""

    settings: Settings  # invalid values are replaced by their defaults
    origins: Mapping[str, str] = {}  # the origin of each setting that does not have its default
    faults: tuple[str, ...] = ()  # one error per line
    misread: frozenset[str] = frozenset()  # the settings that have errors
    remarks: tuple[str, ...] = ()  # warnings that do not prevent a start

    def placed(self, fault: str) -> str:
        """Prefix a later error with the origin of the first setting that it names, or of another one in that section.

        Secrets in the values that it quotes are masked.
        """
        fault = masked_in(fault, (attrgetter(name)(self.settings) for name in setting_names()))
        named = [*(each[0] for each in ISSUER_SETTING.finditer(fault)), *names_in(fault)]
        if of_plugin := _PLUGIN_SETTING.search(fault):
            named[:0] = [name for name in self.origins if variable_of(name) == variable_of(of_plugin[0])]
        sections = tuple(f"{name.partition('.')[0]}." for name in named)
        near = [name for name in self.origins if name.startswith(sections)]
        place = next((self.origins[name] for name in (*named, *near) if self.origins.get(name)), "")
        return f"{place}: {fault}" if place else fault


def variable_of(name: str) -> str:
    """Return the environment variable of a setting."""
    return f"{VARIABLE}{name.replace('.', '_').upper()}"


def names_in(text: str) -> list[str]:
    """Return the settings that a text mentions, in order."""
    return [name for name in _SETTING.findall(text) if name in setting_names()]


def load_settings(text: str = "", overrides: Iterable[str] = ()) -> Settings:
    """Parse a TOML string and apply overrides.

    Missing settings have their defaults. Each override is ``section.key=value``; later ones win. Raises a ConfigurationError that
    lists all unknown, mistyped and out-of-range settings.
    """
    collector = _Collector()
    collector.add_text(text, "")
    collector.add_overrides(overrides, "")
    reading = collector.settled()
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
    """Read the settings for a process.

    ``file`` is the path of a TOML file, by default the one in ``HYPERCACHE_CONFIG``. ``overrides`` are the ``section.key=value``
    arguments of ``--set``; later ones win. ``options`` are triples of option, setting and value, and override everything else.
    """
    collector = _Collector()
    path = file if file is not None else environment.get(_FILE, "")
    if path:
        collector.add_file(path)
    collector.add_environment(environment)
    collector.add_overrides(overrides, "--set")
    for option, name, value in options:
        collector.add(name, Written(value, option, _OPTION))
    return collector.settled()


def given_settings(values: Mapping[str, Any], file: str | None = None) -> Reading:
    """Read the settings of an embedded node.

    ``values`` maps names to strings, numbers, paths or lists of strings, as in ``{"memory.maxmemory": "1gb"}``. They override the
    TOML ``file``.
    """
    collector = _Collector()
    if file is not None:
        collector.add_file(file)
    for name, value in values.items():
        collector.add(name, Written(_plain(value), "", _OPTION))
    return collector.settled()


def _plain(value: Any) -> Any:
    if isinstance(value, PurePath):
        return str(value)
    return [_plain(each) for each in value] if isinstance(value, tuple | list) else value


class _Collector:
    """Collects values from the sources, in ascending order of precedence."""

    def __init__(self) -> None:
        self._written: dict[str, Written] = {}
        self._of_plugins: dict[str, tuple[str, Written]] = {}  # the name and the value, by environment variable
        self._errors: list[str] = []
        self._warnings: list[str] = []
        self._misread: set[str] = set()

    def add(self, name: str, written: Written) -> None:
        """Add a value, or an error if the setting is unknown."""
        if name in setting_names() or ISSUER_SETTING.fullmatch(name):
            self._written[name] = written
        elif name in _REMOVED:
            remark = f"{name} no longer exists, and is ignored: {_REMOVED[name]}. Remove the setting"
            self._warnings.append(f"{written.place}: {remark}" if written.place else remark)
        elif _PLUGIN_SETTING.fullmatch(normalized := name.replace("-", "_")):
            self._of_plugins[variable_of(normalized)] = normalized, written
        else:
            self._add_error(written.place, f"unknown setting {name}{_suggestion(name)}")

    def add_file(self, path: str) -> None:
        try:
            text = read_text(path, "the configuration file")
        except ConfigurationError as error:
            self._errors.append(str(error))
        else:
            self.add_text(text, path)

    def add_text(self, text: str, source: str) -> None:
        try:
            found = assignments(text)
        except tomllib.TOMLDecodeError as error:
            # The line is not quoted, because it may have a secret.
            hint = '; put text in double quotes, as in "64mb"' if error.msg in _ERRORS_OF_UNQUOTED_TEXT else ""
            self._add_error(_place(source, error.lineno), f"column {error.colno} is not valid TOML: {error.msg}{hint}")
            self._misread.update(setting_names())
            return
        seen: set[str] = set()
        for name, value, line in found:
            place = _place(source, line)
            if "." not in name:
                self._add_error(place, f"{name!r} is outside of any section{_suggestion(name)}")
            elif name in seen:
                self._add_error(place, f"{name} is set again in another spelling; remove one of them")
            else:
                self.add(name, Written(value, place, _IN_FILE))
            seen.add(name)

    def add_environment(self, environment: Mapping[str, str]) -> None:
        """Add the environment variables. Empty ones are ignored."""
        settings = {variable_of(name): name for name in setting_names()}
        removed = {variable_of(name): name for name in _REMOVED}
        for variable, value in environment.items():
            if not value or not variable.startswith(VARIABLE) or variable in _NO_SETTINGS:
                continue
            if name := settings.get(variable) or removed.get(variable):
                self.add(name, Written(value, variable, _IN_ENVIRONMENT))
            elif match := ISSUER_VARIABLE.fullmatch(variable):
                self.add(f"jwt.{match['name']}.{match['key']}".lower(), Written(value, variable, _IN_ENVIRONMENT))
            elif (rest := variable.removeprefix(variable_of("plugins."))) != variable and "_" in rest:
                # Where the plug-in's name ends is unknown until the plug-ins are loaded.
                name = self._of_plugins[variable][0] if variable in self._of_plugins else f"plugins.{rest.lower()}"
                self._of_plugins[variable] = name, Written(value, variable, _IN_ENVIRONMENT)
            elif not _KUBERNETES_VARIABLE.fullmatch(variable):
                hint = did_you_mean(variable, settings, _MIN_SIMILARITY)
                self._warnings.append(f"the environment variable {variable} is not a setting{hint}")

    def add_overrides(self, overrides: Iterable[str], place: str) -> None:
        """Add ``section.key=value`` overrides."""
        for override in overrides:
            name, equals, value = override.partition("=")
            if equals and _NAME.fullmatch(name):
                self.add(name.strip().lower().replace("-", "_"), Written(value.strip(), place, _OPTION))
            else:
                # What follows the name may be a secret.
                name = _NAME.match(override)[0]  # type: ignore[index]
                shown = override if name == override else f"{name}…"
                self._errors.append(f"{shown!r} is not an override; write section.key=value")

    def settled(self) -> Reading:
        for name in secret_names():
            self._read_secret(name)
        self._check_second_password()
        sections: dict[str, dict[str, Any]] = {}
        for name, written in self._written.items():
            section, _, key = name.partition(".")
            declared = f"{section}.{key.rpartition('.')[2]}"
            try:
                value = typed(name, setting_names()[declared], written.value, setting_specs()[declared])
            except ConfigurationError as error:
                self._add_error(written.place, str(error))
                continue
            content = sections.setdefault(section, {})
            if name == declared:
                content[key] = value
            else:
                content["sections"] = (*content.get("sections", ()), (key, value))
        if 0 < (hold := sections.get("cluster", {}).get("max_feature_level", 0)) < LOWEST_LEVEL:
            reason = f"cluster.max_feature_level = {hold} must be at least {LOWEST_LEVEL}; see docs/guide/upgrading.md"
            self._add_error(self._written["cluster.max_feature_level"].place, reason)
        try:
            derive_timeouts(sections)
        except ConfigurationError as error:
            self._add_error(self._written["cluster.failover_after"].place, str(error))
        of_plugins = dict(self._of_plugins.values())
        if of_plugins:
            values = tuple((name.removeprefix("plugins."), written.value) for name, written in of_plugins.items())
            sections.setdefault("plugins", {})["sections"] = values
        defaults = Settings()
        changed = {section: replace(getattr(defaults, section), **content) for section, content in sections.items()}
        origins = {name: written.place for name, written in (self._written | of_plugins).items()}
        return Reading(replace(defaults, **changed), origins, tuple(self._errors), frozenset(self._misread), tuple(self._warnings))

    def _read_secret(self, name: str) -> None:
        """Read a secret from its file, unless a source with higher precedence gives the secret directly."""
        direct, in_file = self._written.get(name), self._written.get(f"{name}_file")
        if in_file is None or not in_file.value:
            return
        if direct is not None and direct.value and direct.rank >= in_file.rank:
            if direct.rank == in_file.rank:
                self._add_error(in_file.place, f"{name}_file conflicts with {name}{_at(direct.place)}; remove one of them")
            del self._written[f"{name}_file"]
            return
        try:
            secret = read_secret(f"{name}_file", typed(f"{name}_file", str, in_file.value))
        except ConfigurationError as error:
            self._add_error(in_file.place, str(error), name)
            del self._written[f"{name}_file"]
        else:
            self._written[name] = Written(secret, in_file.place, in_file.rank)

    def _check_second_password(self) -> None:
        first, second = self._written.get("resp.password"), self._written.get("resp.second_password")
        if second is not None and second.value and not (first is not None and first.value) and "resp.password" not in self._misread:
            self._add_error(second.place, "resp.second_password requires resp.password; without that, clients need no password")

    def _add_error(self, place: str, reason: str, name: str = "") -> None:
        reason = masked_in(reason, (each.value for each in self._written.values()))
        self._errors.append(f"{place}: {reason}" if place else reason)
        self._misread.update((name, *names_in(reason)))


def _place(source: str, line: int) -> str:
    return f"{source}:{line}" if source else f"line {line}"


def _at(place: str) -> str:
    return f" ({place})" if place else ""


def _suggestion(name: str) -> str:
    """Return an error suffix that suggests a similar setting, or one with the same key in another section."""
    names = setting_names()
    section, _, key = name.rpartition(".")
    if section.startswith("jwt."):
        return did_you_mean(
            name, [section + each.removeprefix("jwt") for each in names if each.startswith("jwt.") and each != f"jwt.{key}"]
        )
    return did_you_mean(name, names) or did_you_mean(name, [full for full in names if full.partition(".")[2] == key])
