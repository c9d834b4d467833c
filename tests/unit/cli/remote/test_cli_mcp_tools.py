"""Results of `zlayer mcp` have a limited size, and come before a client gives up."""

import asyncio
import sys

import pytest

from zlayer.cli.remote import mcp_tools
from zlayer.cli.remote.mcp_tools import RESULT_BYTES, AgentTools
from zlayer.errors import InvalidError


@pytest.fixture
def tools(tmp_path, monkeypatch):
    """A function that returns the tools, with a shell script in place of `zlayer`."""

    def with_script(script):
        (program := tmp_path / "python").write_text(f"#!/bin/sh\n{script}")
        program.chmod(0o755)
        monkeypatch.setattr(sys, "executable", str(program))
        return AgentTools([], tmp_path)

    return with_script


async def test_a_long_output_keeps_its_start_and_its_end(tools) -> None:
    text = await tools("printf start; head -c 300000 /dev/zero; printf 'the error'").status()
    assert len(text) <= RESULT_BYTES
    assert (text[:5], text[-9:], "bytes are left out" in text) == ("start", "the error", True)


async def test_the_same_call_keeps_waiting_for_a_slow_build(tools, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(mcp_tools, "CALL_S", 0.05)
    agent = tools("echo >>starts; echo building; until [ -e built ]; do sleep 0.02; done; echo https://shop.example")
    async with asyncio.timeout(30):
        while True:
            with pytest.raises(InvalidError, match="not finished yet") as waiting:
                await agent.ship()
            if "building" in str(waiting.value):
                break
    (tmp_path / "built").touch()
    monkeypatch.setattr(mcp_tools, "CALL_S", 30.0)
    assert await agent.ship() == "https://shop.example\n"
    assert (tmp_path / "starts").read_text() == "\n"
