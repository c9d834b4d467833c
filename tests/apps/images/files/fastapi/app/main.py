"""Records in PostgreSQL."""

import os

from fastapi import FastAPI, Request
from sqlalchemy import create_engine, text

app = FastAPI()
engine = create_engine(os.environ["DATABASE_URL"])


@app.get("/records/")
def list_records(request: Request):
    with engine.connect() as connection:
        names = connection.scalars(text("select name from records")).all()
    return {"records": names, "url": str(request.url), "client": request.client.host}


@app.post("/records/")
def add_record(name: str):
    with engine.begin() as connection:
        connection.execute(text("insert into records values (:name)"), {"name": name})
