"""Generates docs/reference/command-line.md from the help texts of `twistd hypercache` and of the `hypercache` command.

Run it as ``python -m tools.command_line_page``.
"""

import inspect
import re
from collections import Counter
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from hypercache import tap
from tools.api_pages import escape, slug
from tools.public_api import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from twisted.python import usage

PAGE: Final = ROOT / "docs" / "reference" / "command-line.md"
SHARED_BY: Final = 8
"""An option that this many commands have, with the same help, is described once."""

HEAD: Final = """
# Command line

`twistd hypercache` runs a server, and the `hypercache` command manages a cluster.
`make pages` generates this page from their `--help` texts.
"""

_CODE: Final = re.compile(r"`([^`]+)`|((?<![\w-])--[a-z][\w-]*|\$[A-Z_]+|\S*://\S*[^\s.,;])")
_NOTES: Final = re.compile(r"\s+\[((?:default: |env var: |required|[\d.]*[<=]*x[<>]).*?)\](?=\s+\[|\s*$)")
_RANGES: Final = {r"^(\S+)<=x<=(\S+)$": r"from \1 to \2", r"^x>=(\S+)$": r"at least \1", r"^x>(\S+)$": r"more than \1"}
_BUILT_IN: Final = ("help", "version")


class Option(NamedTuple):
    """An option as `--help` shows it: its names with its argument, and its text."""

    names: str
    text: str

    @property
    def flag(self) -> str:
        """The long name."""
        return next(word for word in re.split("[ ,]", self.names) if word.startswith("--"))


def _inline(text: str) -> str:
    """Return a help text as Markdown, with options, variables and URLs as code."""
    text, pieces, end = " ".join(text.split()), [], 0
    for match in _CODE.finditer(text):
        pieces += [escape(text[end : match.start()]), f"`{match[1] or match[2]}`"]
        end = match.end()
    return "".join([*pieces, escape(text[end:])])


def _table(heading: str, rows: Iterable[tuple[str, str]]) -> str:
    lines = ["| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in rows]
    return "\n".join([f"| {heading} | meaning |", "|---|---|", *lines]) if lines else ""


def _option_table(options: Iterable[Option]) -> str:
    rows = []
    for names, text in options:
        text = _with_notes_as_sentences(text)
        # A list of choices would make the first column too wide.
        if choices := re.fullmatch(r"(.+) \[(.+\|.+)\]", names):
            names = f"{choices[1]} CHOICE"
            text += " One of " + ", ".join(f"`{each}`" for each in choices[2].split("|")) + "."
        rows.append((f"`{names.removesuffix(' RANGE')}`", _inline(text)))
    return _table("option", rows)


def _with_notes_as_sentences(text: str) -> str:
    """Turn ``Nodes. [default: 3; 1<=x<=20]`` into ``Nodes. Default: 3. From 1 to 20.``."""
    sentences = [_NOTES.sub("", text)]
    for written in "; ".join(_NOTES.findall(text)).split("; "):
        note = written
        for pattern, words in _RANGES.items():
            note = re.sub(pattern, words, note)
        sentences.append(note[:1].upper() + note[1:])
    return " ".join(f"{each.strip().removesuffix('.')}." for each in sentences if each)


def _paragraphs(text: str | None) -> Iterator[str]:
    """Yield the paragraphs of a help text. Click keeps the lines of a paragraph that starts with a backspace."""
    for paragraph in inspect.cleandoc(text or "").partition("\f")[0].split("\n\n"):
        if paragraph.startswith("\b"):
            yield "```text" + paragraph.removeprefix("\b") + "\n```"
        else:
            yield _inline(paragraph)


# twistd hypercache


def role_options(options: usage.Options) -> list[Option]:
    """Return the options of a role."""
    short = {long: name for name, long in options.synonyms.items() if len(name) == 1}
    found = []
    for declared in options.longOpt:
        name = declared.removesuffix("=")
        if name not in _BUILT_IN:
            names = f"-{short[name]}, --{name}" if name in short else f"--{name}"
            found.append(Option(f"{names} VALUE" if declared.endswith("=") else names, options.docs[name] or ""))
    return sorted(found, key=lambda option: option.flag)


def _servers() -> Iterator[str]:
    declared: list[Any] = tap.Options.subCommands
    roles = {name: (role_options(options()), text) for name, _, options, text in declared}
    common = role_options(tap.NodeOptions())
    yield "## Run a server"
    yield "### `twistd hypercache`"
    yield "```text\ntwistd [TWISTD OPTIONS] hypercache ROLE [OPTIONS]\n```"
    yield "`twistd -n` stays in the foreground. `twistd --help` lists twistd's other options, such as `--pidfile`."
    yield _table("role", ((f"`{name}`", _inline(text)) for name, (_, text) in roles.items()))
    yield from _paragraphs(tap.NodeOptions.longdesc)
    yield _option_table(common)
    for name, (options, _) in roles.items():
        if own := [each for each in options if each not in common]:
            yield f"The role `{name}` also has:"
            yield _option_table(own)


# hypercache


def contexts(command: click.Command, parent: click.Context) -> Iterator[click.Context]:
    """Yield a context for a command, and for each of its subcommands."""
    context = click.Context(command, parent, command.name)
    yield context
    if isinstance(command, click.Group):
        for subcommand in command.commands.values():
            yield from contexts(subcommand, context)


def tasks() -> dict[str, list[click.Context]]:
    """Return all commands, in the groups of `hypercache --help`."""
    module = import_module("hypercache.cli.main")
    root = click.Context(module.main, info_name="hypercache")
    return {task: [each for command in commands for each in contexts(command, root)] for task, commands in module._TASKS.items()}


def command_options(context: click.Context) -> list[Option]:
    """Return the options of a command, without hidden ones."""
    records = (each.get_help_record(context) for each in context.command.params if isinstance(each, click.Option))
    return [Option(*record) for record in records if record]


def _link(context: click.Context) -> str:
    return f"[`{context.command_path.removeprefix('hypercache ')}`](#{slug(context.command_path)})"


def _command(context: click.Context, shared: list[Option]) -> Iterator[str]:
    command, options = context.command, command_options(context)
    yield f"### `{context.command_path}`"
    if not isinstance(command, click.Group):
        yield f"```text\n{' '.join([context.command_path, *command.collect_usage_pieces(context)])}\n```"
    yield from _paragraphs(command.help)
    yield _option_table(each for each in options if each not in shared)
    if flags := [f"`{each.flag}`" for each in options if each in shared]:
        yield f"[Common options](#common-options): {', '.join(flags)}."
    yield from _paragraphs(command.epilog)


def page() -> str:
    """Return the page."""
    groups = tasks()
    counts = Counter(option for group in groups.values() for context in group for option in command_options(context))
    shared = [option for option, count in counts.items() if count >= SHARED_BY]
    overview = ["| task | commands |", "|---|---|", "| Run a server | [`twistd hypercache`](#twistd-hypercache) |"]
    overview += [
        f"| {task} | {', '.join(_link(each) for each in group if not isinstance(each.command, click.Group))} |"
        for task, group in groups.items()
    ]
    blocks = [HEAD.strip(), "\n".join(overview), *_servers()]
    blocks += ["## Common options", "Each command below names those of these options that it has.", _option_table(shared)]
    for task, group in groups.items():
        blocks += [f"## {task}", *(block for context in group for block in _command(context, shared))]
    return "\n\n".join(filter(None, blocks)) + "\n"


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
