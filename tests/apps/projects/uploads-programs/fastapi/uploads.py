"""FastAPI stores uploads in the folder FILES, or else in the database. As a program: `migrate` or `work`."""

import os
import sys
import time
from pathlib import Path
from typing import Annotated

from fastapi import Body, FastAPI, Response
from sqlalchemy import create_engine, text

VERSION, FILES = Path("version").read_text(), os.environ.get("FILES")
app, engine = FastAPI(), create_engine(os.environ["DATABASE_URL"])


def sql(statement, **values):
    with engine.begin() as connection:
        result = connection.execute(text(statement), values)
        return result.returns_rows and result.all()


def save(name, content):
    if FILES:
        Path(FILES, name).write_bytes(content)
    else:
        sql("insert into file values (:name, :content) on conflict do nothing", name=name, content=content)


def load(name):
    return (
        Path(FILES, name).read_bytes() if FILES else sql("select content from file where name = :name", name=name)[0][0]
    )


@app.get("/")
def index():
    assert VERSION != "broken"
    return {"version": VERSION, "uploads": dict(sql("select name, worker from upload"))}


@app.put("/uploads/{name}")
def upload(name: str, content: Annotated[bytes, Body()]):
    save(name, content)
    sql("insert into upload (name) values (:name)", name=name)


@app.get("/files/{name}")
def download(name: str):
    return Response(load(name))


if sys.argv[1:] == ["migrate"]:
    sql("create table if not exists upload (name text primary key, worker text)")
    sql("create table if not exists file (name text primary key, content bytea)")
while sys.argv[1:] == ["work"]:
    for (waiting,) in sql("select name from upload where worker is null"):
        save(f"{waiting}.out", load(waiting).upper())
        sql("update upload set worker = :version where name = :name", version=VERSION, name=waiting)
    time.sleep(0.2)
