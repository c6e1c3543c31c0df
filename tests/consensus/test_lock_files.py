"""What a lock file proves, and who looks at it. `tests/quorate/test_deaths.py` has whole nodes."""

import asyncio
import fcntl
import os
import shutil

import pytest

from quorate.consensus import NoQuorum, lock_files
from quorate.consensus.lock_files import LOOK_S, NAME_BYTES, LockFiles, Witness
from quorate.core.host.lifelines import LIFELINES, suspend_proofs
from quorate.core.runtime.background import BackgroundTasks
from tests.support import ManualClock, run


class Holder(LockFiles):
    def __init__(self, folder):
        super().__init__(folder)
        name, self.looks = os.urandom(NAME_BYTES), 0
        before = set(LIFELINES)
        self.hold(name)
        (self.descriptor,) = LIFELINES - before
        self.file = folder / name.hex()

    def die(self):
        fcntl.flock(self.descriptor, fcntl.LOCK_UN)

    def has_ended(self, life):
        self.looks += 1
        return super().has_ended(life)


@pytest.fixture
def hold(tmp_path):
    holders = []
    yield lambda: holders.append(Holder(tmp_path / "locks")) or holders[-1]
    for one in holders:
        one.release()


def moved(path):
    return path.rename(path.with_name("aside"))


HARMS = {
    "deleted": lambda file: file.unlink(),
    "replaced": lambda file: shutil.copy2(moved(file), file),
    "overwritten": lambda file: file.write_text("other"),
    "writable": lambda file: file.chmod(0o660),
    "symlink": lambda file: file.symlink_to(moved(file)),
    "pipe": lambda file: (file.unlink(), os.mkfifo(file, 0o600)),
    "folder restored": lambda file: shutil.copytree(moved(file.parent), file.parent),
    "folder writable": lambda file: file.parent.chmod(0o777),
    "folder symlink": lambda file: file.parent.symlink_to(moved(file.parent)),
}


@pytest.mark.parametrize("harm", HARMS)
def test_only_the_untouched_file_proves_a_death(hold, harm):
    node, other = hold(), hold()
    assert not other.has_ended(node.life)
    node.die()
    assert other.has_ended(node.life)
    HARMS[harm](node.file)
    assert not other.has_ended(node.life)


@pytest.mark.parametrize("polled", [False, True])
def test_a_file_proves_nothing_during_outside_work_and_for_a_lease_after_it(hold, polled, caplog):
    node, runs = hold(), [True]
    node.die()
    end = suspend_proofs(lambda: bool(runs))
    suspend_proofs()()
    for now in (0, 100, 200, 209):
        if now == 200:
            (runs.clear if polled else end)()
        node.review(now, 10)
        assert not node.has_ended(node.life)
    node.review(211, 10)
    assert node.has_ended(node.life) and not caplog.records


@pytest.mark.parametrize("harm", HARMS)
def test_a_node_warns_once_of_a_file_that_can_prove_nothing(hold, harm, caplog):
    node = hold()
    HARMS[harm](node.file)
    for now in range(3):
        node.review(now, 10)
    assert caplog.text.count("was deleted or changed") == 1


def test_the_folder_of_another_user_is_not_used(hold, monkeypatch):
    node, user = hold(), os.geteuid()
    node.die()
    monkeypatch.setattr(os, "geteuid", lambda: user + 1)
    monkeypatch.setattr(lock_files, "machine_folder", lambda: node.file.parent)
    assert not node.has_ended(node.life) and lock_files.held_on_machine() is None


def test_a_file_system_that_only_pretends_to_lock_gives_no_life(hold, monkeypatch):
    monkeypatch.setattr(fcntl, "flock", lambda *_: None)
    assert hold().life == b""


def test_a_close_during_a_look_is_no_death(hold, monkeypatch):
    node, other, flock = hold(), hold(), fcntl.flock
    monkeypatch.setattr(fcntl, "flock", lambda *arguments: (node.release(), flock(*arguments)))
    assert not other.has_ended(node.life) and not node.file.exists()


def test_a_file_is_swept_only_when_it_has_long_been_free(hold):
    dead, living = hold(), hold()
    dead.die()
    for stays in (True, False):
        for file in dead.file.parent.iterdir():
            os.utime(file, (0, 0))
        hold().release()
        hold().release()
        assert dead.file.exists() == stays
    assert list(dead.file.parent.iterdir()) == [living.file]


def test_one_witness_among_fifty_finds_any_death_with_two_locks_a_look_and_repeats_its_report(hold):
    nodes, clock, reports = [hold() for _ in range(50)], ManualClock(), []
    lives = {session: node.life for session, node in enumerate(nodes)}

    async def main():
        async def close(session):
            reports.append(session)
            if len(reports) == 1:
                raise NoQuorum("not yet")
            del lives[session]
            witness.hint()

        witness = Witness(
            nodes[20], clock, BackgroundTasks(asyncio.get_running_loop()), lambda: lives, close, lambda: 10
        )
        await clock.pass_time(LOOK_S / 2)
        nodes[20].looks = 0
        nodes[19].die()
        await clock.pass_time(LOOK_S)
        assert (reports, nodes[20].looks) == ([19], 2)
        for dead in (19, 7):
            nodes[dead].die()
            for _ in range(55):
                await clock.pass_time(LOOK_S)
            assert not nodes[dead].file.exists()
        assert reports == [19, 19, 7]
        witness.stop()
        await witness.stopped()

    run(main())
