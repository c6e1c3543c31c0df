"""Each error says whether its call or write has happened, and `except OutcomeUnknown` agrees with that."""

import asyncio
import pickle
import warnings

import pytest

import quorate
from quorate import consensus, core, registry
from quorate.core import Codec, decode_result, encode_error
from quorate.core.values.text import exception_parts
from quorate.jepsen_like import simulate
from tests.contract.stage import FIRST, KINDS, staged, subject_of
from tests.models import Nothing

with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
    ERRORS = {
        name: kind
        for package in (quorate, core, consensus, registry)
        for name in package.__all__
        if isinstance(kind := getattr(package, name), type) and issubclass(kind, quorate.QuorateError)
    }
ROOTS = {"QuorateError", "CallError"}
UNKNOWN = {
    *("OutcomeUnknown", "CallTimeout", "CalleeExited", "NodeDown", "RunnerLost"),
    *("OwnerTimeout", "OwnerExited", "OwnerUnreachable", "SaveInterrupted"),
}
YES = {"RemoteError", "ResultLost", "PartlyDone"}


def catches(clause, kind):
    try:
        raise kind.__new__(kind)
    except clause:
        return True
    except kind:
        return False


def test_each_exported_error_has_its_outcome():
    expected = (
        dict.fromkeys(ERRORS, "no") | dict.fromkeys(UNKNOWN | ROOTS, "unknown") | dict.fromkeys(YES, "yes")
    )
    assert {name: kind.outcome for name, kind in ERRORS.items()} == expected


def test_outcome_unknown_catches_the_errors_that_are_always_unknown_and_no_others():
    assert {name for name, kind in ERRORS.items() if catches(quorate.OutcomeUnknown, kind)} == UNKNOWN


def test_the_errors_of_a_call_to_a_process_are_no_errors_of_the_store():
    for kind in (quorate.CallTimeout, quorate.CalleeExited, quorate.NodeDown):
        assert not catches(quorate.StoreError, kind) and not kind.outage
    for kind in (quorate.OutcomeUnknown, registry.OwnerTimeout):
        assert catches(quorate.StoreError, kind)
    assert quorate.OutcomeUnknown.outage and not registry.OwnerTimeout.outage
    assert catches(quorate.NodeDown, quorate.NotConnected)


@pytest.mark.parametrize(("base", "unknown"), [(quorate.NodeDown, True), (quorate.NotConnected, False)])
def test_a_subclass_is_caught_as_its_base_is(base, unknown):
    class Mine(base):
        pass

    assert catches(quorate.OutcomeUnknown, Mine) is unknown


def test_other_nodes_know_the_errors_of_the_store_by_their_released_names():
    assert exception_parts(quorate.OutcomeUnknown())[0] == "quorate.consensus.errors.OutcomeUnknown"
    assert type(pickle.loads(pickle.dumps(quorate.OutcomeUnknown()))) is quorate.OutcomeUnknown


@pytest.mark.parametrize("name", sorted(ERRORS))
def test_an_error_that_crosses_nodes_keeps_its_outcome_or_becomes_unknown(name):
    kind, codec = ERRORS[name], Codec()
    arguments = {
        "RemoteError": ("KeyError", "'x'"),
        "SaveInterrupted": ("quorate.registry.errors.StaleFence", "x"),
        "NameTaken": ("x", None, 1),
        "ClaimLost": ("x", 1),
        "ConflictLost": ("x", 1),
        "NotLocal": ("x", None),
        "IncompleteListing": ("x", {1: "away"}, 0),
    }
    sent = kind(*arguments.get(name, ("x",)))
    _, received = decode_result(codec, *encode_error(codec, sent))
    assert received.outcome in (sent.outcome, "unknown")


class Slow(quorate.Durable[Nothing]):
    def __init__(self, world):
        pass

    async def wait(self):
        await asyncio.sleep(1000)

    def crash(self):
        raise KeyError("x")

    def doubt(self):
        raise quorate.OutcomeUnknown("no reply")


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_the_calls_of_an_object_on_another_node_say_what_has_happened(kind):
    async def main():
        one = subject_of(kind, Slow)
        async with staged([one]) as stage:
            for method, arguments, outcome in (
                ("crash", [1], "no"),
                ("crash", [], "yes"),
                ("doubt", [], "unknown"),
            ):
                with pytest.raises(quorate.CallError) as raised:
                    await stage.call(one, method, *arguments)
                assert raised.value.outcome == outcome
                await stage.sim.run_for(5)
            await stage.until_on(FIRST)
            waiting = stage.call(one, "wait")
            await stage.sim.run_for(1)
            with pytest.raises(quorate.OutcomeUnknown, match="no reply"):
                await stage.call(one, "wait", within=1)
            stage.sim.kill(FIRST)
            with pytest.raises(quorate.OutcomeUnknown, match="link"):
                await waiting

    simulate(main)
