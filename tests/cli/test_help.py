"""Help texts of ``hypercache`` and ``twistd hypercache``."""

from click.testing import CliRunner

from hypercache.cli import main
from hypercache.config import Settings
from hypercache.tap import NodeOptions


def test_every_command_is_listed_with_its_complete_summary():
    shown = " ".join(CliRunner().invoke(main, ["--help"]).output.split())
    for name, command in main.commands.items():
        assert f"{name} {command.help.splitlines()[0]}" in shown


def test_node_options_show_their_defaults_without_overriding_the_configuration_file():
    options, defaults = NodeOptions(), Settings()
    shown = " ".join(options.getUsage().split())
    for value in (defaults.resp.listen, defaults.cluster.listen, defaults.admin.listen, defaults.node.data_dir):
        assert f"[default: {value}]" in shown.replace("- ", "-")
    assert options["resp"] is None
