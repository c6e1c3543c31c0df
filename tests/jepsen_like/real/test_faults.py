"""What a real run selects and plans, and what it refuses before it begins."""

import itertools
import shlex
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from quorate.cli import main
from quorate.consensus import Timing
from quorate.jepsen_like.nemesis import Fault
from quorate.jepsen_like.nemesis.kinds import ALL_KINDS, KINDS, SIM_KINDS
from quorate.jepsen_like.real import faults
from quorate.jepsen_like.real.faults import WAYS, Choice, choose, lane_of, plan_faults
from quorate.jepsen_like.real.journal import JournalReader, JournalWriter
from quorate.jepsen_like.real.spec import RealSpec


@pytest.fixture(autouse=True)
def bare_computer(monkeypatch: pytest.MonkeyPatch) -> None:
    for tool in ("faketime", "strace", "tmpfs"):
        monkeypatch.setitem(faults._PROBES, tool, partial(str, f"there is no {tool}"))


def planned(seed: int, count: int, **fields: Any) -> dict[str, list[Fault]]:
    lanes = plan_faults(RealSpec(seed=seed, **fields), Choice(tuple(WAYS)), Timing.lan())
    return {lane: list(itertools.islice(plan, count)) for lane, plan in lanes.items()}


def test_every_kind_exists_somewhere_and_real_runs_have_every_partition() -> None:
    assert {*ALL_KINDS} == {*SIM_KINDS, *WAYS}
    assert {name for name, kind in KINDS.items() if kind.group == "partition"} <= {*WAYS}


@pytest.mark.parametrize("seed", range(5))
def test_a_plan_has_every_group_and_then_every_kind_before_it_repeats_one(seed: int) -> None:
    for lane, plan in planned(seed, len(WAYS)).items():
        kinds = [kind for kind in WAYS if lane_of(kind) == lane]
        groups = {ALL_KINDS[kind].group for kind in kinds}
        assert {ALL_KINDS[fault.kind].group for fault in plan[: len(groups)]} == groups
        assert sorted(fault.kind for fault in plan[: len(kinds)]) == sorted(kinds)


def test_the_seed_decides_the_plan() -> None:
    assert planned(1, 20) == planned(1, 20) != planned(2, 20)


def test_damage_hits_only_a_minority_of_the_voters() -> None:
    plan = planned(1, 300, nodes=5, spares=2)["processes"]
    assert {len(fault.nodes) for fault in plan if fault.kind.startswith("rot-")} == {1}


def test_all_is_what_the_computer_allows_and_says_what_is_missing() -> None:
    choice = choose(RealSpec(network="proxy"))
    assert dict(choice.left_out)["disk-slow"] == "there is no strace"
    assert {*choice.kinds, *dict(choice.left_out)} == {*WAYS} - {"busy-loop"}
    assert "kill" in choice.required and "disk" not in choice.required and "kill-one" not in choice.required
    assert {*choice.kinds} <= {*choose(RealSpec(network="proxy", each_kind=True)).required}


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ("--faults kill,clock", "the fault clock is not available: there is no faketime"),
        ("--faults link-loss", "the proxy network cannot do that"),
        ("--faults crash", "only the simulation has it"),
        ("--faults voter-replaced", "it needs --spares"),
        ("--faults rot --nodes 3 --spares 1", "it needs 3 voters"),
        ("--faults partition-ring --nodes 3", "it needs 4 nodes"),
        ("--faults kill --workload memory", "cannot survive it"),
        ("--faults busy --node-command true", "cannot block the event loop of another program"),
        ("--faults rot --node-command true", "cannot repair another program"),
        ("--faults database --store sqlite", "it needs --store postgresql"),
        ("--faults disk --store sqlite", "keep no log"),
        ("--faults rot --store sqlite", "it needs --store raft"),
        ("--store postgresql://127.0.0.1:1/app", "not an address: the harness starts its own"),
        ("--store sqlite --spares 1", "leave out --spares"),
        ("--store sqlite --node-command true", "this run tests another program"),
        ("--faults flood", "neither a kind nor a group"),
        ("--workload crowd", "only in the simulation"),
        ("--workload tests.jepsen_like.real.plants:Pages", "needs --node-command"),
        ("--node-command 'serve {prot}'", "no placeholder {prot}"),
        ("--ready true", "--node-command, which is missing"),
        ("--node-command ' '", "--node-command is empty"),
        ("--time nan", "the time must be"),
        ("--network wifi", "wifi"),
    ],
)
def test_what_cannot_be_done_is_an_error_before_the_run(
    options: str, said: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["jepsen", "run", "--network", "proxy", *shlex.split(options)]) == 254
    (line,) = capsys.readouterr().err.splitlines()
    assert said in line


def test_the_simulation_refuses_the_faults_of_real_runs(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["jepsen", "sim", "--faults", "link-loss"]) == 254
    assert "use `quorate jepsen run`" in capsys.readouterr().err


def test_the_command_of_a_spec_gives_the_same_spec(monkeypatch: pytest.MonkeyPatch) -> None:
    spec = RealSpec("store", 4, 9, "-clock", 7.5, "proxy", 3.0, "local", 1, "serve '{name} x'", "true", True)
    specs: list[RealSpec] = []
    monkeypatch.setattr("quorate.cli.run.command.run_real", lambda spec, *_, **__: specs.append(spec))
    main(shlex.split(spec.command())[1:])
    assert specs == [spec]


def test_the_journal_waits_for_the_end_of_a_record_and_skips_one_that_was_cut(tmp_path: Path) -> None:
    reader = JournalReader(tmp_path / "journal")
    with reader.path.open("ab", buffering=0) as file:
        file.write(b'\n["n1", "sl')
        assert list(reader.read()) == []
        file.write(b'ow"]\n\n["n2", "kil')
    JournalWriter(reader.path).write("n3", "whole")
    assert list(reader.read()) == [["n1", "slow"], ["n3", "whole"]]
    reader.close()


@pytest.mark.parametrize(("words", "has_it"), [("all,-clock-strobe", False), ("kill,clock-jump", True)])
def test_another_program_gets_clock_faults_only_if_they_are_asked_for(
    words: str, has_it: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(faults._PROBES, "faketime", lambda: None)
    choice = choose(RealSpec(faults=words, network="proxy", node_command="true"))
    assert ("clock-jump" in choice.kinds) == has_it
