"""A Django site whose one view leaves cyclic garbage, and never uses Quorate.

    python -m benchmarks.web_app DATABASE [ENTITIES]

With a number of entities, Quorate is among its applications, and runs so many. Each line on the standard input is a number of requests.
The answer has their seconds, and the most memory after any of them, in MB.
"""

import json
import sys
import time
from typing import Any
from wsgiref.util import setup_testing_defaults

import psutil
from django.conf import settings
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

KINDS, ROWS = 100, 2_000


def page(request: object) -> Any:
    from django.contrib.contenttypes.models import ContentType

    kinds = ContentType.objects.prefetch_related("permission_set")
    return HttpResponse(b"%d" % sum(len(kind.permission_set.all()) for kind in kinds))


urlpatterns = [path("", page)]


def _fill() -> None:
    from django.contrib.auth.models import Permission
    from django.contrib.contenttypes.models import ContentType

    call_command("migrate", verbosity=0)
    kinds = ContentType.objects.bulk_create(ContentType(model=str(number)) for number in range(KINDS))
    Permission.objects.bulk_create(
        Permission(content_type=kinds[number % KINDS], codename=str(number), name="x" * 250)
        for number in range(ROWS)
    )


def main(database: str, entities: str = "") -> None:
    settings.configure(
        ALLOWED_HOSTS=["127.0.0.1"],
        ROOT_URLCONF=__name__,
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": database}},
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"]
        + ["quorate.django"] * bool(entities),
        QUORATE={"exports": ["benchmarks.rows.web.Visitor"], "owns": True},
    )
    application, process = get_wsgi_application(), psutil.Process()
    _fill()
    if entities:
        from benchmarks.rows.web import start_visitors

        start_visitors(int(entities))
    request: dict[str, Any] = {}
    setup_testing_defaults(request)
    for line in sys.stdin:
        began, most = time.perf_counter(), process.memory_info().rss
        for _ in range(int(line)):
            response: Any = application(dict(request), lambda *_: None)
            assert int(response.content) >= ROWS
            response.close()
            most = max(most, process.memory_info().rss)
        print(json.dumps([time.perf_counter() - began, most / 1e6]), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
