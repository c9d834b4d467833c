"""Prints the result of QUERY at URL. Argument: the driver."""

import asyncio
import os
import sys

import asyncpg
import psycopg
import redis
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine


async def ask(driver, url, query):
    if driver == "psycopg":
        return psycopg.connect(url).execute(query).fetchone()[0]
    if driver == "asyncpg":
        return await (await asyncpg.connect(url)).fetchval(query)
    if driver == "redis":
        return redis.from_url(url, decode_responses=True).execute_command(*query.split())
    if "+asyncpg" in url:
        async with create_async_engine(url).connect() as connection:
            return await connection.scalar(text(query))
    return create_engine(url).connect().scalar(text(query))


print(asyncio.run(ask(sys.argv[1], os.environ["URL"], os.environ["QUERY"])))
