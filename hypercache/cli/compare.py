"""``hypercache compare``."""

import os
from typing import Any, Final

import click
import msgspec

from hypercache.cli.client_port import client_options, cluster_server, source_server, tls_options, token_option
from hypercache.cli.plugins import installed_converters
from hypercache.cli.transfer_progress import Display
from hypercache.errors import ConfigurationError, TransferError
from hypercache.transfer.compare import Comparison, Options, Result
from hypercache.transfer.dataset import open_dataset

_EXIT_DIFFERENT: Final = 1
_EXIT_UNDECIDED: Final = 3
_DEFAULTS: Final = Options()
_SECONDS: Final[dict[str, Any]] = {"type": click.FloatRange(0, 86_400), "metavar": "SECONDS", "show_default": True}


@click.command()
@click.option("--from", "source", metavar="URL", required=True, help="The source: a server, or any node of a Redis Cluster.")
@click.option("--sample", type=click.IntRange(1), metavar="COUNT", help="Compare only this many random keys of each database.")
@click.option("--match", metavar="PATTERN", help="Compare only the keys that match this glob pattern.")
@click.option("--recheck", default=_DEFAULTS.recheck_seconds, help="How long to reread unequal keys, up to 10 times.", **_SECONDS)
@click.option("--ttl-tolerance", default=_DEFAULTS.ttl_tolerance_seconds, help="How much a key's TTL may differ.", **_SECONDS)
@client_options(token_option("from-", "the source"), *tls_options("from-", "the source"))
def compare(
    source: str, sample: int | None, match: str | None, recheck: float, ttl_tolerance: float, as_json: bool, **ports: Any
) -> None:
    """Compare the keys, types, values and TTLs of two Redis, Valkey or HyperCache servers.

    All databases are compared, unless a URL ends with a database or a store. Exits with 1 if keys differ, and with 3 if
    the only unequal keys are those that kept changing. Lists up to 5 examples of each kind of difference, and stops after about
    10,000 differences.
    """
    if sample and match:
        raise click.UsageError("give either --sample or --match")
    options, display = Options(os.fsencode(match or "*"), sample or 0, recheck, ttl_tolerance), Display(as_json=as_json)
    converters = installed_converters()
    try:
        with (
            display.bar,
            open_dataset(source_server(source, ports), converters) as first,
            open_dataset(cluster_server(ports), converters) as second,
        ):
            result = Comparison(first, second, options, lambda line: display.progress(line, 0, 0)).run()
    except (TransferError, ConfigurationError) as error:
        raise click.ClickException(str(error)) from None
    click.echo(msgspec.json.encode(result).decode() if as_json else _summary(result))
    if result.differences or result.changing:
        raise SystemExit(_EXIT_DIFFERENT if result.differences else _EXIT_UNDECIDED)


def _summary(result: Result) -> str:
    counts = {**result.differences, "changing": result.changing}
    verdict = ", ".join(f"{kind}: {count:,}" for kind, count in counts.items() if count) or "no differences"
    lines = [f"{'stopped after' if result.stopped_early else 'compared'} {result.keys:,} keys; {verdict}"]
    examples = sorted(result.examples, key=lambda each: each.kind)
    return "\n".join(lines + [f"{each.kind}: '{each.key}' in database {each.database}: {each.detail}" for each in examples])
