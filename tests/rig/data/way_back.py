"""Reads the way back from a command's output, as a user would."""

import shlex


def list_way_back(output: str) -> list[list[str]]:
    """Return the words after `zlayer` of each command that returns to the earlier data."""
    section = output.partition("To return to it")[2]
    commands = [shlex.split(line)[1:] for line in section.splitlines() if line.startswith("  zlayer ")]
    assert commands, output
    return commands


def find_look_first(output: str) -> list[str]:
    """Return the words of the command that restores a copy."""
    return shlex.split(output.partition("To look at it first:\n")[2].splitlines()[0])[1:]


def confirmed(words: list[str]) -> list[str]:
    """Return the command with the answer to the question that a restore asks."""
    return [*words, "--yes"] if words[0] == "restore" else words
