"""`help()` of a public name shows its rules, and does not send the reader to a module."""

import importlib
import inspect
import re

import pytest

PACKAGES = ("", ".core", ".consensus", ".registry", ".hashing", ".jepsen_like")
ELSEWHERE = re.compile(r"see\s+the\s+module|module('s)?\s+docstring", re.IGNORECASE)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize("package", [f"quorate{one}" for one in PACKAGES])
def test_no_public_docstring_refers_to_its_module(package):
    module = importlib.import_module(package)
    public = {name: getattr(module, name) for name in module.__all__}
    for name, kind in list(public.items()):
        if inspect.isclass(kind):
            members = inspect.getmembers_static(kind)
            public |= {f"{name}.{member}": one for member, one in members if not member.startswith("_")}
    assert [name for name, one in public.items() if ELSEWHERE.search(one.__doc__ or "")] == []
