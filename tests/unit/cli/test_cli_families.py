"""The command line gets no harder to learn: similar commands name each other, and its first level does not grow."""

import re
from pathlib import Path

import click
import pytest

from zlayer.cli import main
from zlayer.cli.families import FAMILIES
from zlayer.cli.lazy import command_contexts

PAGE = Path(__file__).parents[3] / "docs" / "similar-commands.md"
CONTEXTS = {ctx.command_path.removeprefix("zlayer "): ctx for ctx in command_contexts(main.cli, "zlayer")}
# Earlier releases have these options, so they stay; `repo add` passes its own to `ship`. Add no command to either set.
OUTPUT_IS_A_FILE = {"volume backup", "backup create", "convert", "export"}
HAS_ITS_OWN_HOST = {"ship", "repo add", "convert", "import docker", "proxy trace", "sign-in add"}


def options_named(name):
    """Return each command's option with this name."""
    return {path: param for path, ctx in CONTEXTS.items() for param in ctx.command.params if name in param.opts}


def test_the_first_level_does_not_grow():
    assert len(main.COMMANDS) <= 67, "make the new function a subcommand of a noun"


def test_o_chooses_the_format():
    others = {path for path, option in options_named("-o").items() if not isinstance(option.type, click.Choice)}
    assert others == OUTPUT_IS_A_FILE, "use `output_option`, and another name for a file"


def test_host_chooses_the_node():
    assert options_named("--host").keys() == {"zlayer", *HAS_ITS_OWN_HOST}, "give the new option another name"


@pytest.mark.parametrize(("family", "member"), [(family, member) for family in FAMILIES for member in family])
def test_the_help_of_a_member_names_all_others(family, member):
    ctx = CONTEXTS[member]
    listed = re.findall(r"^    zlayer (.*?)  ", ctx.command.get_help(ctx).partition("See also:")[2], re.MULTILINE)
    assert listed == [name for name in family if name != member]


def test_the_guide_has_a_table_for_each_family():
    sections = PAGE.read_text().split("\n## ")[1:]
    tables = [re.findall(r"^\| `zlayer (.*?)` \|", section, re.MULTILINE) for section in sections]
    assert tables == [list(family) for family in FAMILIES]
