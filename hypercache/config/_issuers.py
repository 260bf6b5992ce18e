"""The issuers of tokens: ``[jwt]``, and the sections ``[jwt.NAME]``, which have the same settings."""

import re
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from hypercache.config.sections import JWTSettings

_KEYS: Final = "|".join(key for key in JWTSettings.__struct_fields__ if key != "sections")
ISSUER_SETTING: Final = re.compile(rf"\bjwt\.(?!(?:{_KEYS}|sections)\.)(?P<name>[a-z0-9_]+)\.(?P<key>{_KEYS})\b")
ISSUER_VARIABLE: Final = re.compile(rf"HYPERCACHE_JWT_(?P<name>[A-Z0-9_]+)_(?P<key>{_KEYS.upper()})")


def issuer_sections(settings: JWTSettings) -> dict[str, JWTSettings]:
    """Return each issuer's settings by the name of its section. They inherit nothing from ``[jwt]``, which may be unused."""
    values: dict[str, dict[str, Any]] = {}
    for name, value in settings.sections:
        section, _, key = f"jwt.{name}".rpartition(".")
        values.setdefault(section, {})[key] = value
    named = {section: msgspec.convert(each, JWTSettings) for section, each in values.items()}
    unnamed = replace(settings, sections=())
    if named and unnamed == JWTSettings():
        return named
    return {"jwt": unnamed, **named}
