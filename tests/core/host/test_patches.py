"""A change is undone by its last user, and never at the cost of another library's."""

import gc
from concurrent.futures import ThreadPoolExecutor
from functools import wraps
from types import SimpleNamespace

import pytest

from quorate.core.host.patches import Patches


def ours(original):
    return ["ours", *original()]


def nothing():
    return []


def test_a_shared_change_lasts_while_any_thread_needs_it():
    module = SimpleNamespace(call=nothing)

    def apply(patches):
        patches.wrap(module, "call", ours)

    def use(_):
        with Patches() as first, Patches() as second:
            first.share(apply)
            second.share(apply)
            first.undo()
            return module.call()

    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(use, range(500))) == [["ours"]] * 500
    assert module.call is nothing


def test_a_shared_change_that_fails_leaves_nothing():
    module = SimpleNamespace(call=nothing)

    def apply(patches):
        patches.wrap(module, "call", ours)
        raise OSError

    for _ in range(2):
        with pytest.raises(OSError):
            Patches().share(apply)
        assert module.call is nothing


def test_the_wrapper_of_another_library_stays_and_ours_below_it_does_nothing():
    module, patches = SimpleNamespace(call=nothing), Patches()
    patches.wrap(module, "call", ours)
    below = module.call
    module.call = theirs = wraps(below)(lambda: ["theirs", *below()])
    patches.undo()
    assert module.call() == ["theirs"]
    with patches:
        patches.wrap(module, "call", ours)
        assert module.call() == ["ours", "theirs"]
    assert module.call is theirs
    module.call = below
    with patches:
        patches.wrap(module, "call", ours)
    assert module.call is nothing


def test_wrappers_can_end_in_any_order():
    module = SimpleNamespace()
    with Patches() as second, Patches() as first:
        first.wrap(module, "hook", ours)
        second.wrap(module, "hook", ours)
    assert vars(module) == {}


def test_a_setting_that_the_program_has_changed_meanwhile_stays():
    before = gc.get_threshold()
    try:
        with Patches() as patches:
            patches.set_thresholds((1234, 5, 5))
            gc.set_threshold(4321)
        assert gc.get_threshold()[0] == 4321
    finally:
        gc.set_threshold(*before)


def test_the_next_user_gets_a_wrapper_that_the_end_of_a_mock_has_taken_away():
    module = SimpleNamespace(call=lambda: ["mock"])

    def apply(patches):
        patches.wrap(module, "call", ours)

    with Patches() as first, Patches() as second:
        first.share(apply)
        module.call = nothing
        second.share(apply)
        assert module.call() == ["ours"]
    assert module.call is nothing
