"""Checks for the private names of Python and Django on which a feature depends. A feature checks them when it starts."""

import logging

log = logging.getLogger("quorate.node")

CURE = "Upgrade Quorate, or return to the version that worked"


def lacking(owner: object, *names: str, of: str = "Python") -> str:
    """Returns a clause that names the missing attributes of a module, a class or an instance, or ""."""
    label = getattr(owner, "__name__", type(owner).__name__)
    missing = [f"{label}.{name}" for name in names if not hasattr(owner, name)]
    return f"this version of {of} lacks {', '.join(missing)}" if missing else ""


def expect(owner: object, *names: str, otherwise: str, of: str = "Python") -> bool:
    """For what a node can do without: returns whether all attributes exist, and else logs the consequence."""
    if why := lacking(owner, *names, of=of):
        log.warning("%s, so %s. %s", why, otherwise, CURE)
    return not why
