"""Finds what the applications of a Django project export."""

from importlib import import_module
from inspect import getattr_static
from types import LazyImportType, ModuleType
from typing import Any

from quorate.core import ConfigError, Exports, Factory
from quorate.core.values.exports import LIBRARY
from quorate.core.values.message_types import RegisteredType
from quorate.registry import Singleton
from quorate.registry.description import description_of

MODULES = ("jobs", "entities")


def exports_of_applications(paths: object) -> list[object]:
    """What has these dotted paths, and what the `MODULES` have. Raises `ConfigError`, and what an import raises."""
    from django.apps import apps
    from django.utils.module_loading import import_string, module_has_submodule

    if not isinstance(paths, list | tuple):
        raise ConfigError('QUORATE["exports"] must be a list, such as ["shop.billing.Ledger"]')
    try:
        found = [import_string(one) if isinstance(one, str) else one for one in paths]
    except ImportError as error:
        raise ConfigError(f'a name in QUORATE["exports"] cannot be imported: {error}') from error
    for application in apps.get_app_configs():
        for name in MODULES:
            if module_has_submodule(application.module, name):
                found += _exports_of(import_module(f"{application.name}.{name}"))
    found = [one for one in found if not _is_abstract(one)]
    # What names a class comes before the class, which would otherwise get its default name.
    return sorted(found, key=lambda one: not isinstance(one, Exports | Factory | RegisteredType))


def _exports_of(module: ModuleType) -> list[object]:
    """A lazy import is carried out, because nothing else shows whether it is an export."""
    things = {
        name: getattr(module, name) if type(thing) is LazyImportType else thing
        for name, thing in vars(module).copy().items()
    }
    listed = things.get("exports")
    return [*(listed if isinstance(listed, list | tuple) else ()), *filter(_is_export, things.values())]


def _is_abstract(thing: Any) -> bool:
    """Whether it is a `Durable` that leaves its model to subclasses."""
    if not (issubclass(type(thing), type) and issubclass(thing, Singleton)):
        return False
    description = description_of(thing)
    return description.durable and description.schema is None and bool(thing.__subclasses__())


def _is_export(thing: Any) -> bool:
    """Runs no code of the thing, so that Django's lazy objects stay lazy."""
    if issubclass(type(thing), type):
        return issubclass(thing, Singleton) and not thing.__module__.startswith(LIBRARY)
    if issubclass(type(thing), Exports | Factory | RegisteredType):
        return True
    return getattr_static(thing, "_quorate_declares", None) is not None
