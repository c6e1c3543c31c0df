"""Only a program that declares a model needs a recent pydantic."""

from dataclasses import dataclass

import pydantic
import pytest
from packaging.requirements import Requirement

import quorate
from tests.test_packaging import PROJECT


@pytest.mark.parametrize("version", ["1.10.15", "2.9.2", "2.11.0b1"])
def test_an_old_pydantic_can_be_installed_and_is_refused_only_for_a_model(version, monkeypatch):
    required = {one.name: one.specifier for one in map(Requirement, PROJECT["project"]["dependencies"])}
    assert required["pydantic"].contains(version, prereleases=True)
    (for_models,) = PROJECT["project"]["optional-dependencies"]["models"]
    monkeypatch.setattr(pydantic, "VERSION", version)

    @dataclass
    class Count:
        value: int = 0

    class Untyped(quorate.Durable):
        pass

    with pytest.raises(ImportError, match=f"Count.*{version} is installed.*pip install '{for_models}'"):

        class Typed(quorate.Durable[Count]):
            pass


def test_a_pydantic_that_earlier_releases_accepted_is_not_refused(monkeypatch):
    monkeypatch.setattr(pydantic, "VERSION", "2.12.0")

    @dataclass
    class Count:
        value: int = 0

    class Typed(quorate.Durable[Count]):
        pass

    assert issubclass(Typed, quorate.Durable)
