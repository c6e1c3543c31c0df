"""A Django project in a temporary folder."""

from pathlib import Path
from textwrap import dedent

from tests.quorate.test_launchers import running

SETTINGS = """
SECRET_KEY = "x"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "shop.urls"
TIME_ZONE = "Asia/Tokyo"
INSTALLED_APPS = ["quorate.django", "django.contrib.contenttypes", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}}
QUORATE = {"preset": "wan"}
"""
FILES = {
    "shop/__init__.py": "",
    "manage.py": """
        import os
        from django.core.management import execute_from_command_line
        if __name__ == "__main__":
            os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
            execute_from_command_line()
    """,
    "wsgi.py": """
        import os
        from django.core.wsgi import get_wsgi_application
        os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
        application = get_wsgi_application()
    """,
    "asgi.py": """
        import os
        from django.core.asgi import get_asgi_application
        os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
        application = get_asgi_application()
    """,
    "shop/entities.py": """
        import asyncio, os
        from django.contrib.contenttypes.models import ContentType
        import quorate

        def say(*words):
            os.write(1, (" ".join(map(str, words)) + "\\n").encode())

        from dataclasses import dataclass

        @dataclass
        class Count:
            n: int = 0

        class Visits(quorate.Durable[Count], name="visits"):
            def add(self):
                self.state.n += 1
                return self.state.n

            async def rows(self):
                rows = ContentType.objects.filter(app_label="made")
                return [await rows.acount(), await asyncio.to_thread(rows.count)]

        class Place(quorate.Singleton[None], name="place"):
            def process_id(self):
                return os.getpid()

            def terminate(self, reason):
                say("handed over" if reason == "saved" else f"ended: {reason}")
    """,
    "shop/jobs.py": """
        import asyncio
        import quorate
        from .entities import say

        @quorate.only_one("poll")
        async def poll(own):
            say("the loop runs")
            await asyncio.Event().wait()
    """,
    "shop/urls.py": """
        from django.http import HttpResponse
        from django.urls import path
        from quorate.django import cluster
        from .entities import Place, Visits

        def add(request):
            return HttpResponse(cluster.entity(Visits, "home").within(60).call(Visits.add))

        async def place(request):
            return HttpResponse(await cluster.entity(Place, 1).within(60).acall(Place.process_id))

        urlpatterns = [path("add", add), path("place", place)]
    """,
}
SET_UP = "import os, django; os.environ['DJANGO_SETTINGS_MODULE'] = 'settings'; django.setup()\n"


def write(folder: Path, files=(), settings: str = "") -> None:
    for name, text in {**FILES, "settings.py": SETTINGS + settings, **dict(files)}.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(dedent(text))


def output_of(command: str, folder: Path, code: int = 0) -> str:
    with running(command, folder) as program:
        assert program.exit_code() == code, program.output()
        return program.output()
