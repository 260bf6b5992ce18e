"""The health reasons and the findings of ``hypercache doctor`` that concern the issuers of tokens."""

from typing import TYPE_CHECKING, Any

from hypercache.admin._limits import HEALTH_TOKEN_KEYS_SECONDS
from hypercache.admin.remotes import format_duration

if TYPE_CHECKING:
    from collections.abc import Iterator


def key_problems(name: str, report: dict[str, Any]) -> Iterator[tuple[bool, str, str]]:
    """Yield whether each problem with a member's keys is serious, its text and the advice."""
    for section, issuer in report.get("token_issuers", {}).items():
        setting, age = f"{section}.keys", issuer["age_seconds"]
        if issuer["failure"] or age >= HEALTH_TOKEN_KEYS_SECONDS:
            effect = "it has no keys, and refuses that issuer's tokens"
            if issuer["has_read"]:
                effect = f"its keys are {format_duration(age * 1000)} old"
            is_serious = not issuer["keys"] or age >= HEALTH_TOKEN_KEYS_SECONDS
            cause = issuer["failure"] or "a reading does not end"
            yield is_serious, f"{name} cannot read {setting}; {effect}", f"check the source of the keys: {cause}"
        elif issuer["has_read"] and not issuer["keys"]:
            advice = f"publish a signing key at the identity provider, or remove [{section}]"
            yield True, f"{name} refuses the tokens of {section}.issuer, because the key set is empty", advice
