"""The worker's application and its task."""

import os

from celery import Celery
from django.apps import apps
from django.db.models import Sum

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")


@app.task
def total():
    """Return the sum of all prices."""
    return apps.get_model("shop", "Order").objects.aggregate(total=Sum("price", default=0))["total"]
