"""The configuration that Django finds for `"quorate.django"`."""

from collections.abc import Callable
from types import ModuleType

from django.apps import AppConfig, apps
from django.conf import settings

from quorate.core.host.patches import Patches
from quorate.registry.objects.jobs import DEFAULT_ZONE

from .project import PROJECT


class QuorateConfig(AppConfig):  # type: ignore[misc]  # Django ships no types
    name = "quorate.django"
    label = "quorate"

    def __init__(self, app_name: str, app_module: ModuleType) -> None:
        super().__init__(app_name, app_module)
        DEFAULT_ZONE.set(settings.TIME_ZONE or "UTC")  # before the models, which may import jobs

    def ready(self) -> None:
        """Start after the last application is ready, so that no job runs before their signals are connected."""
        *_, last = apps.get_app_configs()
        if last is self:
            PROJECT.begin()
            return
        patches = Patches()

        def ready(its_own: Callable[[], None]) -> None:
            patches.undo()
            its_own()
            PROJECT.begin()

        patches.wrap(last, "ready", ready)
