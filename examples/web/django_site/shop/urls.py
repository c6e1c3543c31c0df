import os

from django.http import HttpRequest, HttpResponse
from django.urls import path

from quorate.django import cluster

from .entities import Visits


def page(request: HttpRequest, name: str) -> HttpResponse:
    visits = cluster.entity(Visits, name).call(Visits.add)
    return HttpResponse(f"visit {visits} in worker {os.getpid()}\n")


urlpatterns = [path("<slug:name>", page)]
