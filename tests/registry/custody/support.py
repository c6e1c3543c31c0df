"""Stand-ins for the parts of `custody/`."""

from types import SimpleNamespace

from quorate.registry.singletons.custody.histories import Histories


def plain_histories(site):
    """For a site that knows no members, so that no missing state is ever ruled out."""
    site = SimpleNamespace(
        store=site.store,
        directory=SimpleNamespace(members={}, left_at={}),
        codec=site.codec,
        clock=SimpleNamespace(wall=float),
        node=SimpleNamespace(name=""),
        now=float,
    )
    return Histories(site, SimpleNamespace(fences=lambda name: []), lambda name, fence: False)
