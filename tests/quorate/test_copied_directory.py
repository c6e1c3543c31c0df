"""A voter whose directory is a copy has no vote until the others have admitted it again."""

import os
import shutil
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

import quorate
from quorate.configuration import rejoining
from quorate.core.host.birth_time import birth_s
from tests.core.links.support import free_port
from tests.support import run


@dataclass
class Books:
    balance: int = 0


class Ledger(quorate.Durable[Books], name="ledger"):
    def post(self, amount):
        self.state.balance += amount
        return self.state.balance


@pytest.fixture(autouse=True)
def with_birth_times(tmp_path, monkeypatch):
    if birth_s(str(tmp_path)) is None:
        pytest.skip("the file system does not tell when a file was created")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(rejoining, "ASK_S", 60.0)


def copy(source, target):
    """As if the copy were made an hour after the first start."""
    shutil.copytree(source, target)
    [mark] = Path(target).glob("born-*")
    return mark.rename(mark.with_name(f"born-{birth_s(str(mark)) - 3600}")).name


async def post(voters, letters, amount, **options):
    async with AsyncExitStack() as stack:
        for letter in letters:
            node = quorate.Node(
                voters[letter],
                voters=[*voters.values()],
                data_dir=letter,
                cookie="only for these tests",
                exports=[Ledger],
                **options,
            )
            await node.open()
            stack.push_async_callback(node.close)
        return await node.entity(Ledger, "ada").within(60).call(Ledger.post, amount)


def named(letters):
    return {letter: f"{letter}@127.0.0.1:{free_port()}" for letter in letters}


def test_the_time_of_creation_outlasts_other_changes():
    (file := Path("file")).touch()
    born_s = birth_s("file")
    assert abs(born_s - file.stat().st_mtime) <= 2
    os.utime(file, (2e9, 2e9))
    file.chmod(0o600)
    assert birth_s(str(file.rename("other"))) == born_s


@pytest.mark.long
def test_an_old_copy_outvotes_no_write_and_joins_a_majority(monkeypatch):
    voters = named("abc")

    def balance(letters, amount=0):
        return run(post(voters, letters, amount, states="voters"))

    balance("abc")
    balance("ab", 1)  # so that b certainly has a replica
    copy("b", "backup")
    balance("ab", 100)
    shutil.rmtree("b")
    Path("backup").rename("b")
    with monkeypatch.context() as patch:
        patch.setattr(rejoining, "_wait_s", lambda timing: 1)
        with pytest.raises(quorate.DataDirError, match=r"is a copy.*delete b/born-"):
            balance("cb")
    assert balance("acb") == 101
    assert Path("b/set-aside-1/states.db").exists()
    assert balance("bca") == 101
    assert not Path("b/set-aside-2").exists()


@pytest.mark.long
@pytest.mark.parametrize("letters", ["a", "abc"])
def test_all_directories_may_be_moved_by_copying_them(letters):
    voters = named(letters)
    run(post(voters, letters, 1))
    for letter in letters:
        mark = copy(letter, "moved")
        shutil.rmtree(letter)
        Path("moved").rename(letter)
        if len(letters) > 1:
            Path(letter, mark).unlink()
    assert run(post(voters, letters, 1)) == 2
    assert not [*Path().glob("*/set-aside-1")]
