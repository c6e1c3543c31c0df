"""The node of a Django project: its arguments, and the processes in which it owns.

Every script and command sets Django up, so only servers own here. Importing this module needs neither Django nor its settings.
"""

from contextvars import Context
from functools import cached_property
from typing import Any, cast

from quorate.background import DRAIN_S, BackgroundNode, require_owns
from quorate.configuration.options import NodeOptions, require_seconds
from quorate.core import ConfigError

from .database import store_of
from .discovery import exports_of_applications

_OF_START = ("owns", "drain_s")


class ProjectNode(BackgroundNode):
    """Reads the database's settings only when it needs a store, so `collectstatic` and tests work with any database."""

    def __init__(self) -> None:
        super().__init__({}, DRAIN_S)
        self._isolates = True

    def begin(self) -> None:
        """Called at the end of `django.setup()`. Raises `ConfigError`, and what the applications' modules raise."""
        from django.core.signals import request_started

        owns, self._drain_s = self._setting.get("owns"), self._setting.get("drain_s", DRAIN_S)
        require_owns(owns)
        require_seconds("drain_s", self._drain_s)
        self._begin(owns, only_in_servers=True)
        if not self._in_job:
            self._without_store()  # so that `manage.py check` shows an error in a module, and the reloader watches it
            if owns is None and not self.owns:
                self._patches.connect(request_started, self._serves)

    def store(self) -> object:
        """The `store` of the node, or None. Raises `ConfigError`."""
        from django.db import connections

        given = self._setting
        if given.get("store") is not None or any(map(given.get, ("voters", "cluster", "data_dir"))):
            return given.get("store")
        return store_of(cast(Any, connections).settings["default"])

    def work(self) -> None:
        """Own, whatever the settings say, until the node stops."""
        self._own()
        self.wait()

    def _serves(self, sender: object, **_: object) -> None:
        """The first request shows that this is a server, also if `launchers` does not know it."""
        from django.core.signals import request_started

        if not getattr(sender, "__module__", "django.test.").startswith("django.test."):
            Context().run(self._own)  # the node must not keep the context of a request
            request_started.disconnect(self._serves)

    def _arguments(self) -> NodeOptions:
        return cast(NodeOptions, {**self._without_store(), "store": self.store()})

    def _without_store(self) -> NodeOptions:
        given = {name: value for name, value in self._setting.items() if name not in _OF_START}
        return cast(NodeOptions, {**given, "exports": self._exports})

    @cached_property
    def _exports(self) -> list[object]:
        return exports_of_applications(self._setting.get("exports", ()))

    @cached_property
    def _setting(self) -> dict[str, Any]:
        from django.apps import apps
        from django.conf import settings

        if not apps.models_ready:
            raise RuntimeError(
                "Django has not loaded its applications yet, so nothing was sent. Call django.setup() first, and do not use "
                "quorate.django.cluster while models are imported"
            )
        if not apps.is_installed("quorate.django"):
            raise ConfigError('quorate.django.cluster needs "quorate.django" in INSTALLED_APPS')
        given = getattr(settings, "QUORATE", {})
        if not isinstance(given, dict):
            raise ConfigError(
                f'the setting QUORATE must be a dict, such as {{"store": url}}, not a {type(given).__name__}'
            )
        if unknown := [name for name in given if name not in (*NodeOptions.__annotations__, *_OF_START)]:
            raise ConfigError(
                f"the setting QUORATE has the unknown key {unknown[0]!r}. Its keys are the arguments of quorate.start, in lower case"
            )
        return given


PROJECT = ProjectNode()
