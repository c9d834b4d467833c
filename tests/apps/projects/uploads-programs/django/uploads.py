"""Django stores uploads, and a Celery worker converts them. As a program, this file migrates."""

from pathlib import Path

from celery import Celery
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from django.db import connection
from django.http import JsonResponse
from django.urls import path

VERSION = Path("version").read_text()
app = Celery(broker="redis://redis")


def sql(text, *values):
    with connection.cursor() as cursor:
        cursor.execute(text, values)
        return cursor.description and cursor.fetchall()


@app.task
def convert(name):
    with default_storage.open(name) as file:
        default_storage.save(f"{name}.out", ContentFile(file.read().upper()))
    sql("update upload set worker = %s where name = %s", VERSION, name)


def index(_):
    assert VERSION != "broken"
    return JsonResponse({"version": VERSION, "uploads": dict(sql("select name, worker from upload"))})


def upload(request, name):
    default_storage.save(name, ContentFile(request.body))
    sql("insert into upload values (%s)", name)
    convert.delay(name)
    return JsonResponse({})


urlpatterns = [path("", index), path("uploads/<name>", upload)]

if __name__ == "__main__":
    sql("create table if not exists upload (name text primary key, worker text)")
