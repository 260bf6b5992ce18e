"""``hypercache doctor``: problems of a running cluster, and what to do about them."""

import json
from typing import Any, Final

import click

from hypercache.admin.diagnosis import diagnose
from hypercache.admin.health import CRITICAL, NOTICE, WARNING, reasons_as_json
from hypercache.cli.admin_client import AdminPort, admin_options
from hypercache.errors import ConfigurationError

_COLORS: Final = {CRITICAL: "red", WARNING: "yellow", NOTICE: "cyan"}
_EXIT_STATUS: Final = {CRITICAL: 3, WARNING: 4, NOTICE: 0}


@click.command()
@admin_options
@click.option("--json", "as_json", is_flag=True, help="JSON instead of text.")
def doctor(as_json: bool, **port: Any) -> None:
    """Check a running cluster for problems, and say what to do about each.

    It checks health, lost data, clocks, limits, disk space, memory, exposed ports, differing settings, passwords and versions,
    zones, Redis and Valkey replicas, standby clusters, and the expiry of keys and certificates.
    Exits with 3 after a critical finding, and with 4 after a warning.
    """
    try:
        cluster = AdminPort(**port).cluster()
    except ConfigurationError as error:
        raise click.ClickException(str(error)) from None
    health = [(each["severity"], each["text"], each["advice"]) for each in cluster["health"]["reasons"]]
    findings = reasons_as_json([*health, *diagnose(cluster)])
    if as_json:
        click.echo(json.dumps({"findings": findings}, indent=2))
    else:
        for each in findings:
            echo_finding(each)
        click.echo(f"members checked: {sum(bool(each['report']) for each in cluster['members'])}; findings: {len(findings)}")
    raise SystemExit(_EXIT_STATUS[findings[0]["severity"]] if findings else 0)


def echo_finding(finding: dict[str, str]) -> None:
    """Print a finding's severity and text, and the advice below."""
    severity = click.style(finding["severity"], _COLORS[finding["severity"]], bold=True)
    click.echo(f"{severity}: {finding['text']}\n  {finding['advice']}")
