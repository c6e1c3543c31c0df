"""The arguments of `Node` are listed once, and all else follows from that list."""

import inspect
import re
from typing import get_args

import pytest

import quorate
from quorate.configuration.client import client_options
from quorate.configuration.options import OPTIONS, NodeOptions, Option, Use
from quorate.configuration.runner import runner_options
from quorate.pools import Orders
from tests.support import run

NAME, COOKIE = "a@127.0.0.1:9101", "a cookie for tests"


@pytest.mark.parametrize("name", inspect.signature(quorate.Node).parameters)
def test_each_argument_is_described_and_has_a_rule_for_runners_and_clients(name):
    _, option = get_args(NodeOptions.__annotations__[name])
    assert isinstance(option, Option) and {option.runner, option.client} <= {*Use}
    assert re.search(rf"`{name}`", quorate.Node.__doc__)


def test_the_signature_shows_each_argument_with_its_type_and_default():
    name, *others = inspect.signature(quorate.Node).parameters.values()
    assert str(name) == "name: str | None = None" and name.kind is name.POSITIONAL_OR_KEYWORD
    assert {one.kind for one in others} == {name.KEYWORD_ONLY}
    assert "weight: float = 1.0" in map(str, others)
    assert {one.name for one in (name, *others)} == OPTIONS.keys()


@pytest.mark.parametrize("make", [quorate.Node, quorate.start])
def test_a_misspelt_argument_is_refused(make):
    with pytest.raises(TypeError, match="unexpected keyword argument 'wieght'"):
        make(store="memory", wieght=2)


def test_runners_and_clients_get_nothing_that_only_one_process_can_have(tmp_path):
    given = {"name": NAME, "cookie": COOKIE, "data_dir": tmp_path, "watchdog": True, "zone": "eu"}
    node = quorate.Node(**given)
    runner = run(runner_options(node._settings, node.exports, Orders("p", "p-1", ""), "127.0.0.1"))
    for options in (runner, client_options(given)):
        assert options.keys().isdisjoint({"data_dir", "watchdog"}) and options["name"] != NAME
        assert (options["zone"], options["cluster"], options["weight"]) == ("eu", [NAME], 0)
        quorate.Node(**options)
