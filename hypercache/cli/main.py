"""The ``hypercache`` command and its subcommands, grouped by task."""

from typing import Final

import click

from hypercache.cli.certificates import certs
from hypercache.cli.compare import compare
from hypercache.cli.dev import dev
from hypercache.cli.doctor import doctor
from hypercache.cli.frames import encode, inspect, schema
from hypercache.cli.keys import keygen
from hypercache.cli.node import node
from hypercache.cli.plugins import plugins_command
from hypercache.cli.rebalance import rebalance
from hypercache.cli.recover import recover
from hypercache.cli.remote import remote
from hypercache.cli.settings import config
from hypercache.cli.status import status
from hypercache.cli.top import top
from hypercache.cli.transfer import backup, export, import_, restore
from hypercache.version import __version__

_TASKS: Final = {
    "Try HyperCache": (dev,),
    "Monitor a cluster": (status, top, rebalance, doctor),
    "Change its members": (node, recover),
    "Keep a standby in another region": (remote,),
    "Move data in and out": (import_, compare, backup, restore, export),
    "Configure a node": (config, plugins_command),
    "Secure a cluster": (certs, keygen),
    "Debug the node-to-node protocol": (inspect, encode, schema),
}


class _TaskGroup(click.Group):
    """Lists the subcommands by task, each with the full first paragraph of its help."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.commands))
        for task, commands in _TASKS.items():
            with formatter.section(task):
                formatter.write_dl([(f"{each.name:{width}}", (each.help or "").partition("\n")[0]) for each in commands])


@click.group(cls=_TaskGroup, commands=[command for commands in _TASKS.values() for command in commands])
@click.version_option(__version__, prog_name="hypercache")
def main() -> None:
    """Manage and inspect a HyperCache cluster.

    To start a node, run: twistd -n hypercache node
    """
