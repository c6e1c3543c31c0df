"""Other folders drive an object through its `Runtime`, and know its class by its `Description`."""

import ast
import re

import pytest

import quorate
from quorate.registry.objects.functions import Function

from .test_layout import sources

OWNERS = ("quorate.registry.objects.", "quorate.durable.objects", "quorate.registry.description")
PRIVATE = re.compile(r"_quorate_\w+")


def members(*kinds: type) -> set[str]:
    """The private names that these classes and their bases declare."""
    bases = {base for kind in kinds for base in kind.__mro__}
    names = {name for base in bases for name in (*vars(base), *getattr(base, "__annotations__", ()))}
    return set(filter(PRIVATE.fullmatch, names))


def used_in(source: str) -> set[str]:
    """The private names that code has as attributes, keywords, variables or strings."""
    nodes = ast.walk(ast.parse(source)) if PRIVATE.search(source) else ()
    values = (value for node in nodes for _, value in ast.iter_fields(node))
    return {value for value in values if isinstance(value, str) and PRIVATE.fullmatch(value)}


def test_no_other_folder_uses_the_private_members_of_an_object():
    @quorate.reentrant
    async def marked(self): ...

    of_objects = members(quorate.Durable, Function) - set(vars(marked))  # a mark on a function is no member
    beyond_core = of_objects - members(quorate.GenServer)
    assert "_quorate_cell" in of_objects and {"_quorate_runtime", "_quorate_description"} <= beyond_core
    found = [
        (module, name)
        for module, path in sources().items()
        if not module.startswith(OWNERS)
        for name in used_in(path.read_text())
        & (beyond_core if module.startswith("quorate.core.") else of_objects)
    ]
    assert found == []


@pytest.mark.parametrize(
    "source",
    ["one._quorate_x", "getattr(one, '_quorate_x')", "vars(one).update(_quorate_x=1)", "_quorate_x: int"],
)
def test_each_form_of_access_is_seen(source):
    assert used_in(source) == {"_quorate_x"}
