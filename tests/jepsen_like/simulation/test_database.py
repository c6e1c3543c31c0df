"""The simulated database, on a clock that the test moves."""

import asyncio

import pytest

from quorate.consensus.engines.sql.port import DatabaseProblem, Identity, LogDatabase, SnapshotId
from quorate.consensus.store import SessionInfo
from quorate.jepsen_like.simulation.database import DatabaseServer, TroubleKind
from tests.support import ManualClock, SeededEntropy, run, turns

SESSIONS = [SessionInfo(7, "a", 1, 5.0)]


async def founded(*, notifies: bool = True) -> tuple[ManualClock, DatabaseServer, LogDatabase, int]:
    clock = ManualClock()
    server = DatabaseServer(clock, SeededEntropy(), notifies=notifies)
    log = server.connect("a")
    await log.open(Identity(b"cluster", "cookie"))
    return clock, server, log, (await log.read(0, ())).era


@pytest.mark.parametrize("notifies", [True, False])
def test_an_append_notifies_if_the_server_does(notifies: bool) -> None:
    async def main() -> None:
        _, server, log, era = await founded(notifies=notifies)
        changed = asyncio.Event()
        await log.attend("a", 1, changed.set)
        assert await server.connect("b").append(era, 1, b"x") == 2
        await turns()
        assert changed.is_set() == log.notifies == notifies

    run(main())


@pytest.mark.parametrize(
    ("kind", "effect"), [("refusing", False), ("read-only", False), ("full", False), ("lost-reply", True)]
)
def test_a_failure_is_in_doubt_if_it_had_an_effect(kind: TroubleKind, effect: bool) -> None:
    async def main() -> None:
        _, server, log, era = await founded()
        with server.trouble(kind, nodes=["a"]) as trouble:
            with pytest.raises(DatabaseProblem) as caught:
                await log.append(era, 1, b"x")
            assert await server.connect("b").append(era, 1, b"y") == 2 + effect
        assert (caught.value.in_doubt, trouble.hits) == (effect, 1)
        assert await log.sign(era, 7, 1)

    run(main())


@pytest.mark.parametrize("kind", ["silent", "slow", "late"])
def test_a_cancelled_statement_takes_effect_later(kind: TroubleKind) -> None:
    async def main() -> None:
        clock, server, log, era = await founded()
        with server.trouble(kind, calls=["append"], delay_s=5.0):
            call = asyncio.ensure_future(log.append(era, 1, b"x"))
            await turns()
            call.cancel()
            await asyncio.gather(call, return_exceptions=True)
            assert (await log.read(0, ())).last == 1
        await clock.pass_time(5.0)
        assert (await log.read(0, ())).last == 2

    run(main())


def test_a_restart_ends_the_era_and_loses_nothing() -> None:
    async def main() -> None:
        _, server, log, era = await founded()
        await log.append(era, 1, b"x")
        server.restart()
        assert await log.append(era, 1, b"y") is None
        assert not await log.sign(era, 7, 1)
        await log.begin_era(era, era + 1)
        await log.begin_era(era, era + 2)
        assert await log.append(era + 1, 1, b"y") == 3

    run(main())


def test_a_failover_takes_all_tables_back_but_not_the_founding() -> None:
    async def main() -> None:
        clock, server, log, era = await founded()
        await log.append(era, 1, b"kept")
        await log.sign(era, 7, 1)
        before = await log.read(0, SESSIONS)
        clock.advance(2.0)
        snapshot = SnapshotId(3, 1, 1)
        await log.append(era, 2, b"lost")
        await log.sign(era, 7, 2)
        await log.put_part(snapshot, 0, b"s")
        await log.set_snapshot(era, snapshot)
        await log.trim(era, 3, 7, ())
        trimmed = await log.read(1, SESSIONS)
        assert ([row.n for row in trimmed.rows], trimmed.anchor, trimmed.beats) == ([3], None, {})

        assert [row.batch for row in server.fail_over(lost_s=1.0).rows] == [b"lost"]
        assert await log.read(0, SESSIONS) == before._replace(current=False, clock_us=trimmed.clock_us)
        assert await log.get_part(snapshot, 0) is None
        assert [row.batch for row in server.fail_over(lost_rows=9).rows] == [b"kept"]
        assert (await log.read(0, ())).last == 1

    run(main())
