"""How hooks run, how their faults are undone, and what counts as evidence on a link."""

import asyncio
import os
from pathlib import Path

import pytest

from quorate.jepsen_like.real.attach.attachment import Attachment, RemoteNode
from quorate.jepsen_like.real.attach.hooks import Hooks
from quorate.jepsen_like.real.attach.network import HookNetwork
from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.networks.backend import Counts, Shape
from tests.support import run

NODES = {name: RemoteNode("", name, (1, 1, 1), {"node": name}) for name in "ab"}


def hooks_in(folder: Path, timeout_s: float = 60.0, **hooks: str) -> Hooks:
    return Hooks(Attachment(folder / "cluster.toml", NODES, hooks, timeout_s))


def test_a_hook_that_hangs_or_prints_nonsense_is_an_error_of_the_harness(tmp_path: Path) -> None:
    async def main() -> None:
        with pytest.raises(HarnessError, match="logs for a did not finish"):
            await hooks_in(tmp_path, 0.01, logs="sleep 600").run("logs", "a")
        with pytest.raises(HarnessError, match="must print one number"):
            await hooks_in(tmp_path, pid="echo true").number("pid", "a")
        with pytest.raises(HarnessError, match="must print true or false"):
            await hooks_in(tmp_path, paused="true").truth("paused", "a")

    run(main())


def test_a_fault_is_undone_after_its_hook_has_ended_even_if_its_caller_was_cancelled(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "gate")

    async def main() -> None:
        hooks = hooks_in(tmp_path, pause="cat gate; echo pause >>log", resume="echo resume >>log")
        await hooks.open()
        pausing = asyncio.create_task(hooks.run("pause", "a"))
        with await asyncio.to_thread((tmp_path / "gate").open, "w"):
            pausing.cancel()
            closing = asyncio.create_task(hooks.close())
            await hooks_in(tmp_path, logs="true").run("logs", "a")  # a chance to overtake it
        await closing

    run(main())
    assert (tmp_path / "log").read_text().split() == ["pause", "resume"]


def test_a_fault_that_cannot_be_undone_stays_for_the_next_run_with_its_own_command(tmp_path: Path) -> None:
    async def main() -> None:
        first, other = hooks_in(tmp_path, cut="true", mend="rm {node}{to_node}"), hooks_in(tmp_path)
        await first.open()
        await first.run("cut", "a", "b")
        with pytest.raises(HarnessError, match="Another run is attached"):
            await other.open()
        await other.close()
        with pytest.raises(HarnessError, match="may still have faults"):
            await first.close()
        (tmp_path / "ab").touch()
        for count in (1, 0):
            later = hooks_in(tmp_path)
            assert len(await later.open()) == count
            await later.close()

    run(main())
    assert not (tmp_path / "ab").exists()


@pytest.mark.parametrize(
    ("shape", "command", "counts"),
    [
        (Shape(cut=True), "cut", Counts(blocked=5)),
        (Shape(loss=0.25), "loss 25", Counts(lost=5)),
        (Shape(delay_s=0.1, jitter_s=0.2), "delay 200 100", Counts(delayed=5)),
        (Shape(bytes_per_s=800.0), "bandwidth 800", Counts(throttled=5)),
    ],
)
def test_only_the_growth_of_a_counter_is_evidence(
    tmp_path: Path, shape: Shape, command: str, counts: Counts
) -> None:
    hooks = hooks_in(
        tmp_path,
        cut="echo cut >>log",
        loss="echo loss {percent} >>log",
        delay="echo delay {delay_ms} {jitter_ms} >>log",
        bandwidth="echo bandwidth {bytes_per_s} >>log",
        mend="echo mend {node} {to_node} >>log",
        dropped="cat counter",
        delayed="cat counter",
    )

    async def main() -> None:
        network = HookNetwork(hooks)
        await hooks.open()
        (tmp_path / "counter").write_text("100")
        await network.shape({("a", "b"): shape})
        await network.shape({("a", "b"): shape})
        assert await network.counts() == {("a", "b"): Counts()}
        (tmp_path / "counter").write_text("105")
        assert await network.counts() == {("a", "b"): counts}
        await network.shape({})
        await hooks.close()

    run(main())
    assert (tmp_path / "log").read_text().splitlines() == [command, "mend a b"]


def test_commands_that_other_users_could_have_saved_are_not_run(tmp_path: Path) -> None:
    shared = Path(os.environ["XDG_STATE_HOME"]) / "quorate"
    shared.mkdir(parents=True)
    shared.chmod(0o777)
    with pytest.raises(HarnessError, match="not a private directory"):
        run(hooks_in(tmp_path).open())
