"""Each code block in the manual is valid in its language. test_typed.py covers the console blocks."""

import json
import os
import re
import subprocess
import sys
import tomllib
from typing import TYPE_CHECKING

import pytest

from hypercache.config import load_settings
from tests.conftest import PATIENCE_SECONDS
from tests.documentation.pages import Block, blocks_of, pages, prose_of
from tests.plugins.conftest import ROOT

if TYPE_CHECKING:
    from pathlib import Path

BLOCKS = [block for page in pages() for block in blocks_of(page)]
NAMED = re.compile(r"^`\S+`:\n\n\Z", re.MULTILINE)
"""Named blocks are files of the example plug-ins, which have their own tests."""
INDENTED = re.compile(r"\n\n( {4,})(?![-*\d]).*")


def blocks_in(language: str) -> list[Block]:
    return [block for block in BLOCKS if block.language == language]


def test_every_page_is_in_the_index_and_every_block_has_its_language() -> None:
    assert set(pages()) == {ROOT / "README.md", *(ROOT / "docs").rglob("*.md")}
    assert {block.language for block in BLOCKS} <= {"console", "diff", "json", "mermaid", "py", "python", "text", "toml", "yaml"}
    assert [(page.name, found[0]) for page in pages() for found in INDENTED.finditer(prose_of(page))] == []


@pytest.mark.parametrize("block", blocks_in("toml"), ids=lambda block: block.place)
def test_toml_blocks_are_valid_settings(block: Block) -> None:
    if "project" not in tomllib.loads(block.text):
        load_settings(block.text, [])


def test_json_blocks_parse() -> None:
    assert [json.loads(block.text) for block in blocks_in("json")]


def is_program(block: Block) -> bool:
    """Return True if a block runs a reactor, and so needs its own process."""
    return "\nreact(" in block.text and not NAMED.search(block.before)


@pytest.mark.slow
@pytest.mark.parametrize("block", list(filter(is_program, blocks_in("python"))), ids=lambda block: block.place)
def test_programs_run(block: Block, tmp_path: Path) -> None:
    # A busy machine may take longer to start a node and answer than its users would wait.
    patient = f"from hypercache import limits; limits.CLIENT_TIMEOUT_SECONDS = {PATIENCE_SECONDS}\n"
    program = f"{patient}exec(compile({block.text!r}, {block.place!r}, 'exec'))"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False, cwd=tmp_path)
    assert done.returncode == 0, done.stderr


SHOUT = """
from twisted.internet.task import react
from hypercache import Node, connect
from hypercache.plugins.shout import Shout, Shouted

async def main(reactor):
    node = Node({"node.data_dir": "data"})
    await node.start()
    link = await connect(node.address, [Shout, Shouted])
    assert await link.request(Shout("hi")) == Shouted("HI")
    link.retire("done")
    await node.stop()

react(main)
"""


@pytest.mark.slow
def test_a_node_answers_with_the_plugin_of_the_readme(tmp_path: Path) -> None:
    (block,) = (each for each in blocks_of(ROOT / "README.md") if each.language == "python")
    folder = tmp_path / "hypercache" / "plugins"
    folder.mkdir(parents=True)
    (folder / "shout.py").write_text(block.text)
    # With -P the working directory is not searched, so that only PYTHONPATH can supply the plug-in.
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(ROOT), str(tmp_path)])}
    command = [sys.executable, "-P", "-c", SHOUT]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=tmp_path, env=environment)
    assert done.returncode == 0, done.stderr


@pytest.mark.medium
def test_examples_in_python_run() -> None:
    examples = [block for block in blocks_in("python") if not (is_program(block) or NAMED.search(block.before))]
    assert len(examples) > 3
    program = "".join(f"exec(compile({block.text!r}, {block.place!r}, 'exec'), {{'__name__': 'example'}})\n" for block in examples)
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
