"""Quorate as a Django application. Add `"quorate.django"` to `INSTALLED_APPS`, and call objects through `cluster`:

    from quorate.django import cluster

    cluster.entity(Cart, "ada").call(Cart.add, "tea")         # in a view
    await cluster.entity(Cart, "ada").acall(Cart.add, "tea")  # in an async view

The store is the default database. The exports are the loops, jobs, pools and `Singleton` classes in the modules `jobs` and `entities`
of each application, and the list `exports` of such a module. `@cron` uses `TIME_ZONE`. The optional setting `QUORATE` is a dict
with arguments of `quorate.start`. See `docs/django.md`.
"""

from quorate.background import BackgroundNode

from .project import PROJECT

__all__ = ["cluster"]

cluster: BackgroundNode = PROJECT
"""The node of this process. It can be imported at any time, and used as soon as Django has loaded the models."""
