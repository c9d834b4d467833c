"""A program that uses `zlayer mcp` with the client of the protocol's official SDK."""

from pathlib import Path

PACKAGES = Path(__file__).parents[3] / "build" / "long-packages"  # from packaging/long.lock
# Arguments: the project's folder, a context, and the calls as JSON. Prints the tools and the results.
CLIENT = """
import asyncio, json, os, sys
from mcp import Client, StdioServerParameters

async def main(folder, context, calls):
    words = ["-m", "zlayer", "--context", context, "mcp"]
    server = StdioServerParameters(command=sys.executable, args=words, env=dict(os.environ), cwd=folder)
    async with Client(server) as client:
        tools = {tool.name: tool.description for tool in (await client.list_tools()).tools}
        results = [await client.call_tool(name, arguments) for name, arguments in json.loads(calls)]
    print(json.dumps([tools, [[result.is_error, result.content[0].text] for result in results]]))

asyncio.run(main(*sys.argv[1:]))
"""
