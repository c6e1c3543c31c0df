from django.apps import AppConfig


class Shop(AppConfig):
    name = "shop"

    def ready(self) -> None:
        from . import jobs  # noqa: F401 -- starts the node
