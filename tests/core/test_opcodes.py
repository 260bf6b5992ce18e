"""The generated opcodes match their table."""

import runpy
from pathlib import Path

from hypercache.resp import built_in_commands

TOOL = runpy.run_path(str(Path(__file__).parents[2] / "tools" / "opcodes.py"))


def test_generated_file_is_current():
    assert TOOL["TARGET"].read_text() == TOOL["source"](), "run: make pages"


def test_each_opcode_is_a_python_command_and_listed_once():
    names = [name.lower() for _, _, row in TOOL["COMMANDS"] for name in row.split()]
    assert len(names) == len(set(names))
    assert set(names) <= {entry.name for entry in built_in_commands().commands.values()}
