"""Puts a deliberate bug into the running library, and asserts that the search finds it."""

import importlib
import inspect
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from types import CodeType, FunctionType, ModuleType

from tests.mutants.mutant import Group

from .search import explore
from .world import World


def assert_found(world: World, bug: AbstractContextManager[object], violation: str = "") -> None:
    """Assert that with `bug` the search of `world` ends in a story, whose violation contains `violation`."""
    with bug:
        result = explore(world, max_states=500_000)
    print(result)
    assert result.violation is not None, f"the bug was not found: {result}"
    assert result.story and violation in result.violation, str(result)


def mutant(group: Group, name: str) -> AbstractContextManager[None]:
    """One of `tests/mutants/`, without a copy of the repository."""
    (found,) = [one for one in group.mutants if one.name == name]
    return edited(f"{group.folder}/{found.file}", found.old, found.new)


@contextmanager
def edited(path: str, old: str, new: str) -> Iterator[None]:
    """Run the functions of a file of the library as if `new` stood in place of `old`. `path` is from the root."""
    module = importlib.import_module(
        ".".join(["quorate", *Path(path.removeprefix("quorate/")).with_suffix("").parts])
    )
    source, file = inspect.getsource(module), inspect.getfile(module)
    assert source.count(old) == 1, f"{old!r} is {source.count(old)} times in {path}"
    before, after = (
        {code.co_qualname: code for code in _codes(compile(text, file, "exec", dont_inherit=True))}
        for text in (source, source.replace(old, new))
    )
    with ExitStack() as undo:
        changed = False
        for function in _functions(module):
            name = function.__code__.co_qualname
            if function.__code__.co_filename == file and before.get(name) != after.get(name):
                undo.callback(setattr, function, "__code__", function.__code__)
                function.__code__, changed = after[name], True
        assert changed, f"{old!r} is in no function of {path}"
        yield


def _codes(code: CodeType) -> Iterator[CodeType]:
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield inner
            yield from _codes(inner)


def _functions(owner: ModuleType | type) -> Iterator[FunctionType]:
    for member in vars(owner).values():
        function = getattr(member, "fget", None) or getattr(member, "__func__", member)
        if isinstance(function, FunctionType):
            yield function
        elif (
            isinstance(owner, ModuleType) and isinstance(member, type) and member.__module__ == owner.__name__
        ):
            yield from _functions(member)
