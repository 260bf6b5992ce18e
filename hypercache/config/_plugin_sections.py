"""The sections ``[plugins.NAME]``. They are read as text, and parsed once the plug-ins have declared their settings."""

import tomllib
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from types import NoneType, UnionType
from typing import TYPE_CHECKING, Annotated, Any, Final, Union, get_args, get_origin, get_type_hints

import msgspec

from hypercache.config.bounds import Spec
from hypercache.config.choices import did_you_mean
from hypercache.config.reading import variable_of
from hypercache.config.values import refuse, typed
from hypercache.errors import ConfigurationError, PluginError
from hypercache.masking import is_secret_name, masked_value

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hypercache.config.sections import PluginSettings

_LIKE_BUILT_IN: Final = (str, bool, int, float, Path, tuple[str, ...], list[str])
"""The types that are parsed like HyperCache's own settings. msgspec converts all others."""

_WITH_RULES: Final = (str, int, float, Path)
_MIN_SIMILARITY: Final = 0.8
_NO_RULES: Final = Spec(min=-inf, max=inf)


class Section:
    """The settings that one plug-in declares with a `msgspec.Struct`. Raises PluginError for a `Spec` that would be ignored."""

    def __init__(self, plugin_name: str, cls: type[msgspec.Struct]) -> None:
        self.name = f"plugins.{plugin_name}"
        self.fields = {f"{self.name}.{each.encode_name.replace('-', '_').lower()}": each for each in msgspec.structs.fields(cls)}
        self._cls = cls
        for field in self.fields.values():
            kind, spec = _kind_and_rules(field.type)
            unused = [*_specs_in(kind, set()), *([] if kind in _WITH_RULES or spec is _NO_RULES else [spec])]
            if any(each != Spec(secret=each.secret) for each in unused):
                raise PluginError(f"its setting {field.name} cannot have these rules: Spec is for one number, text or path")

    def parse(self, settings: PluginSettings) -> Any:
        """Return an instance of the class. Raises a ConfigurationError with one line for each bad or missing value."""
        given = {variable_of(f"plugins.{name}"): value for name, value in settings.sections}
        values: dict[str, Any] = {}
        errors = []
        for name, field in self.fields.items():
            try:
                if variable_of(name) in given:
                    values[field.name] = _parse_value(name, field.type, given[variable_of(name)])
                elif field.required:
                    errors.append(f"{name} is required")
            except ConfigurationError as error:
                errors.append(str(error))
        if errors:
            raise ConfigurationError("\n".join(errors))
        try:
            return self._cls(**values)
        except (ValueError, TypeError) as error:
            # From the `__post_init__` of the class.
            raise ConfigurationError(f"[{self.name}]: {error}") from None

    def shown(self, settings: PluginSettings, *, masks: bool) -> list[tuple[str, Any]]:
        """Return the effective values, in the form of `PluginSettings.sections`. Raises ConfigurationError as `parse` does."""
        parsed, shown = self.parse(settings), []
        for name, field in self.fields.items():
            value = msgspec.to_builtins(getattr(parsed, field.name), enc_hook=str)
            if value is not None:
                is_secret = _is_secret(name, field.type)
                shown.append((name.removeprefix("plugins."), masked_value(value, is_secret=is_secret) if masks else value))
        return shown


def check_names(settings: PluginSettings, sections: Iterable[Section], *, is_complete: bool) -> list[str]:
    """Raise a ConfigurationError with one line for each value that no plug-in declares.

    Return a warning instead for an environment variable. Do the same for a section that does not look misspelled, unless
    ``is_complete`` says that there are no other plug-ins.
    """
    sections = list(sections)
    known = [name for section in sections for name in section.fields]
    variables = [variable_of(name) for name in known]
    errors: list[str] = []
    warnings: list[str] = []
    for short_name, _ in settings.sections:
        name, (plugin, dot, key) = f"plugins.{short_name}", short_name.partition(".")
        if variable_of(name) in variables:
            continue
        if not dot:
            hint = did_you_mean(variable_of(name), variables)
            warnings.append(f"the environment variable {variable_of(name)} is not a setting{hint}")
        elif all(section.name != f"plugins.{plugin}" for section in sections):
            hint = did_you_mean(plugin, [section.name.removeprefix("plugins.") for section in sections], _MIN_SIMILARITY)
            is_error = is_complete or (hint and plugin not in settings.disabled)
            (errors if is_error else warnings).append(f"{name} is set, but no plug-in named {plugin} is loaded{hint}")
        elif (table := f"plugins.{plugin}.{key.partition('.')[0]}") in known:
            errors.append(f"{name} cannot be set alone; write {table} as an inline table, as in {{key = value}}")
        else:
            errors.append(f"unknown setting {name}{did_you_mean(name, known)}")
    if errors:
        raise ConfigurationError("\n".join(errors))
    return warnings


def _parse_value(name: str, annotation: Any, value: Any) -> Any:
    kind, spec = _kind_and_rules(annotation)
    candidates, is_secret = [value], _is_secret(name, annotation)
    if kind in _LIKE_BUILT_IN:
        candidates = [typed(name, str if kind is Path else kind, value, spec._replace(secret=is_secret))]
    elif isinstance(value, str):
        # An option or an environment variable has a list or a table as text.
        with suppress(tomllib.TOMLDecodeError):
            candidates.append(tomllib.loads(f"value = {value}")["value"])
    convert = partial(msgspec.convert, type=annotation, strict=False, str_keys=True, dec_hook=lambda cls, text: cls(text))
    for candidate in candidates[:-1]:
        with suppress(msgspec.ValidationError):
            return convert(candidate)
    try:
        return convert(candidates[-1])
    except msgspec.ValidationError as error:
        refuse(name, value, "is invalid" if is_secret else str(error), is_secret=is_secret)


def _is_secret(name: str, annotation: Any) -> bool:
    is_number = _kind_and_rules(annotation)[0] in (bool, int, float)
    return (is_secret_name(name) and not is_number) or any(each.secret for each in _specs_in(annotation, set()))


def _specs_in(annotation: Any, seen: set[type]) -> Iterator[Spec]:
    """Yield each `Spec` of a type, including those of its elements and fields."""
    parts = get_args(annotation)
    if isinstance(annotation, Spec):
        yield annotation
    elif isinstance(annotation, type) and annotation not in seen:
        seen.add(annotation)
        parts = tuple(get_type_hints(annotation, include_extras=True).values())
    for each in parts:
        yield from _specs_in(each, seen)


def _kind_and_rules(annotation: Any) -> tuple[Any, Spec]:
    """Return a field's type without ``Annotated`` and ``| None``, and its `Spec`."""
    spec = _NO_RULES
    while True:
        arguments = [each for each in get_args(annotation) if each is not NoneType]
        if get_origin(annotation) is Annotated:
            spec = next((each for each in arguments if isinstance(each, Spec)), spec)
        elif get_origin(annotation) not in (Union, UnionType) or len(arguments) > 1:
            return annotation, spec
        annotation = arguments[0]
