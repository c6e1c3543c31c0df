"""Ordinary code gets the clock of its node, random numbers from the seed, and threads that run in lockstep."""

import asyncio
import os
import pickle
import queue
import random
import secrets
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from functools import partial
from itertools import islice
from pathlib import Path
from random import choice
from time import monotonic, sleep
from time import time as now
from typing import Any
from uuid import UUID, uuid4

import pytest

import quorate
from quorate.core import Codec
from quorate.jepsen_like import Hang, NotSimulated, Simulation, simulate
from quorate.jepsen_like.simulation import threads
from quorate.jepsen_like.simulation.clock import EPOCH_S

DAY_S = 86400.0
UTC_NOW = partial(datetime.now, tz=UTC)


@dataclass
class Order:
    id: UUID = field(default_factory=uuid4)
    at: float = field(default_factory=time.time)
    when: datetime = field(default_factory=datetime.now)
    day: date = field(default_factory=date.today)
    luck: float = field(default_factory=random.random)


def on_a_node(work: Callable[[Simulation], Awaitable[Any]], seed: int = 1) -> Any:
    async def main() -> Any:
        async with Simulation(seed=seed, nodes=1) as sim:

            async def run() -> Any:
                return await work(sim)

            return await sim.start("n1", run())

    before = threading.enumerate()
    try:
        return simulate(main)
    finally:
        assert set(threading.enumerate()) <= set(before)


def wall_clocks() -> list[float]:
    return [
        time.time(),
        now(),
        time.time_ns() / 1e9,
        time.clock_gettime(time.CLOCK_REALTIME),
        Order().at,
        Order().when.timestamp(),
        datetime.now().timestamp(),
        datetime.now(UTC).timestamp(),
        UTC_NOW().timestamp(),
        datetime.today().timestamp(),  # noqa: DTZ002 -- users write it
        datetime.utcnow().replace(tzinfo=UTC).timestamp(),  # noqa: DTZ003 -- users write it
    ]


@pytest.mark.filterwarnings("ignore:datetime.datetime.utcnow")
def test_each_spelling_reads_the_wall_clock_of_its_own_node() -> None:
    async def read(sim: Simulation, name: str) -> float:
        wall = sim.clock_of(name).wall()
        assert wall_clocks() == pytest.approx([wall] * 11, abs=1e-4)
        assert (time.gmtime(), time.localtime(None)) == (time.gmtime(wall), time.localtime(wall))
        assert time.strftime("%F %T") == time.strftime("%F %T", time.localtime(wall))
        assert time.ctime() == time.asctime() == time.ctime(wall)
        assert date.today() == Order().day == date.fromtimestamp(wall)
        assert await asyncio.to_thread(wall_clocks) == pytest.approx([wall] * 11, abs=0.01)
        return wall

    async def main() -> None:
        async with Simulation(seed=1, nodes=2) as sim:
            sim.jump("n2", 3 * DAY_S)
            assert await sim.start("n1", read(sim, "n1")) == pytest.approx(EPOCH_S + sim.now, abs=0.1)
            assert await sim.start("n2", read(sim, "n2")) == pytest.approx(
                EPOCH_S + sim.now + 3 * DAY_S, abs=0.1
            )
            assert now() == EPOCH_S + sim.now

    simulate(main)


def test_a_datetime_is_still_a_datetime() -> None:
    class Mine(datetime):
        pass

    async def work(sim: Simulation) -> None:
        assert type(datetime.now()) is type(Order().when) is datetime and type(Mine.now()) is Mine
        assert Codec().decode(Codec().encode(moment := datetime.now(UTC))) == moment
        with pytest.raises(TypeError, match="tzinfo"):
            datetime.now("UTC")  # type: ignore[arg-type]  # the mistake

    on_a_node(work)


def test_a_sleep_in_a_thread_takes_time_of_the_nodes_clock_while_the_loop_goes_on() -> None:
    async def work(sim: Simulation) -> None:
        sim.skew("n1", 2.0)
        began, began_s = (monotonic(), time.perf_counter(), time.monotonic_ns() / 1e9), sim.now
        loop = asyncio.get_running_loop()
        await asyncio.gather(asyncio.to_thread(sleep, 4), loop.run_in_executor(None, sleep, 4))
        assert [monotonic() - one for one in began] == pytest.approx([4] * 3, abs=0.01)
        assert sim.now - began_s == pytest.approx(2, abs=0.01) and sim.longest_turn_s("n1") < 0.1

    on_a_node(work)


def test_a_sleep_on_the_loop_blocks_the_node() -> None:
    async def work(sim: Simulation) -> None:
        began, timer = monotonic(), asyncio.create_task(asyncio.sleep(0.01))
        await asyncio.sleep(0)
        sleep(0.3)  # noqa: ASYNC251 -- the subject
        assert monotonic() - began == pytest.approx(0.3, abs=0.01) and not timer.done()
        await timer
        assert sim.longest_turn_s("n1") == pytest.approx(0.3, abs=0.01)

    on_a_node(work)


def draws() -> list[object]:
    numbers = [random.random(), choice(range(10**9)), random.gauss(), random.Random().random(), Order().luck]
    return [*numbers, secrets.token_hex(), secrets.randbelow(10**9), os.urandom(8), uuid4(), Order().id]


def test_the_seed_decides_each_kind_of_draw() -> None:
    async def work(sim: Simulation) -> list[object]:
        return draws() + await asyncio.to_thread(draws)

    first, again, other = on_a_node(work), on_a_node(work), on_a_node(work, seed=2)
    assert first == again and len({*first, *other}) == 2 * len(first)


def test_the_seed_decides_the_names_of_temporary_files(tmp_path: Path) -> None:
    async def work(sim: Simulation) -> tuple[str, str]:
        with (
            tempfile.TemporaryDirectory(dir=tmp_path) as folder,
            tempfile.NamedTemporaryFile(dir=folder) as file,
        ):
            return folder, file.name

    assert on_a_node(work) == on_a_node(work) != on_a_node(work, seed=2)


@pytest.mark.parametrize("read", [time.time, time.perf_counter, time.monotonic_ns, datetime.now])
def test_no_two_readings_of_a_clock_are_equal(read: Callable[[], Any]) -> None:
    async def work(sim: Simulation) -> list[Any]:
        readings = [read() for _ in range(500)]
        await asyncio.sleep(1e-6)
        return [*readings, read()]

    readings = on_a_node(work)
    assert readings == sorted(set(readings)) == on_a_node(work)


def called_by(module: str, function: Callable[..., Any], *args: object) -> Any:
    """Call a function from a frame of this module."""
    return eval("function(*args)", {"__name__": module, "function": function, "args": args})


@pytest.mark.parametrize("runner", ["quorate.jepsen_like.testing", "_pytest.python", "mine"])
def test_a_task_or_callback_without_a_frame_of_the_user_is_simulated_whoever_runs_the_loop(
    runner: str,
) -> None:
    async def main() -> None:
        readings: list[float] = []
        asyncio.get_running_loop().call_soon(readings.extend, islice(iter(time.time, None), 1))
        readings += await asyncio.gather(asyncio.to_thread(time.time))
        readings.append(await asyncio.wait_for(asyncio.to_thread(time.time), 1))
        readings.append(await asyncio.create_task(asyncio.to_thread(time.time)))
        assert readings == pytest.approx([EPOCH_S] * 4, abs=1)

    called_by(runner, simulate, main)


@pytest.mark.parametrize("function", [uuid4, time.time, random.random, UTC_NOW, partial(os.urandom, 4)])
def test_a_function_that_the_user_has_given_to_the_library_is_simulated(
    function: Callable[[], object],
) -> None:
    async def main() -> object:
        return called_by("quorate.core.values", function)

    assert simulate(main) == simulate(main)


def test_a_lock_is_simulated_also_if_other_code_acquires_it_for_the_user() -> None:
    lock = threading.Lock()

    def hold() -> None:
        with ExitStack() as stack:
            stack.enter_context(lock)
            sleep(1)

    async def work(sim: Simulation) -> None:
        holding = asyncio.gather(asyncio.to_thread(hold), asyncio.to_thread(hold))
        await asyncio.sleep(0.1)
        assert await asyncio.to_thread(lock.acquire, timeout=3)
        lock.release()
        await holding

    on_a_node(work)


def test_a_users_own_seed_gives_the_usual_numbers_and_no_repeated_ids() -> None:
    async def work(sim: Simulation) -> None:
        ids = set()
        for _ in range(2):
            random.seed(7)
            assert random.randrange(10**9) == random.Random(7).randrange(10**9)
            ids.add(uuid4())
        assert len(ids) == 2

    on_a_node(work)


class Shop(quorate.Singleton[None]):
    async def order(self) -> str:
        await asyncio.to_thread(sleep, random.random())
        return f"{Order().id} {time.time()} {datetime.now(UTC)}"


def trace(seed: int, *, shops: bool = True, extra_draws: bool = False) -> str:
    async def main() -> str:
        async with Simulation(seed=seed, nodes=2, exports=[Shop], order="seeded") as sim:
            if extra_draws:
                draws()
            shop = await sim.node("n1").singleton(quorate.Name(Shop, "shop"))
            for _ in range(3 * shops):
                sim.trace.event(sim.now, await shop.call(Shop.order))
            return sim.trace_hash()

    return simulate(main)


def test_users_draws_change_no_choice_of_the_simulation() -> None:
    assert trace(1, shops=False) == trace(1, shops=False, extra_draws=True)


@pytest.mark.long
def test_a_seed_gives_the_same_trace_in_another_process() -> None:
    program = f"from {__name__} import trace; print(trace(1))"
    environment = {**os.environ, "PYTHONHASHSEED": "4711"}
    root = Path(__file__).parents[3]
    other = subprocess.check_output([sys.executable, "-c", program], cwd=root, env=environment, text=True)
    assert other.strip() == trace(1) != trace(2)


def test_an_import_during_the_run_draws_nothing_from_the_seed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "drawn_at_import.py").write_text("import uuid\nID = uuid.uuid4()\n")
    monkeypatch.syspath_prepend(tmp_path)

    async def main() -> UUID:
        __import__("drawn_at_import")
        return uuid4()

    assert simulate(main) == simulate(main)
    del sys.modules["drawn_at_import"]


def test_a_thread_passes_on_its_error_and_outlives_a_cancellation() -> None:
    done: list[int] = []

    async def work(sim: Simulation) -> None:
        with pytest.raises(ZeroDivisionError):
            await asyncio.to_thread(divmod, 1, 0)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.to_thread(lambda: (sleep(2), done.append(1))), 1)
        assert not done
        await asyncio.sleep(1.1)
        assert done

    on_a_node(work)


@pytest.mark.parametrize("kind", [queue.Queue, queue.SimpleQueue])
def test_threads_wait_for_queues_events_and_the_loop_in_simulated_time(kind: Any) -> None:
    async def work(sim: Simulation) -> None:
        items: queue.Queue[int] = kind()
        loop, began = asyncio.get_running_loop(), monotonic()

        def consume() -> int:
            assert not threading.Event().wait(1)
            with pytest.raises(queue.Empty):
                items.get(timeout=1)
            return items.get() + asyncio.run_coroutine_threadsafe(asyncio.sleep(1, 2), loop).result()

        loop.call_later(3, items.put, 1)
        assert await asyncio.to_thread(consume) == 3
        assert monotonic() - began == pytest.approx(4, abs=0.01)

    on_a_node(work)


@pytest.mark.parametrize("lock", [threading.Lock(), threading.RLock()], ids=["Lock", "RLock"])
def test_threads_take_turns_at_a_lock_which_the_loop_cannot_wait_for(lock: Any) -> None:
    def hold() -> None:
        with lock:
            sleep(1)

    async def work(sim: Simulation) -> None:
        began = monotonic()
        await asyncio.gather(asyncio.to_thread(hold), asyncio.to_thread(hold))
        assert monotonic() - began == pytest.approx(2, abs=0.02)
        asyncio.get_running_loop().run_in_executor(None, hold)
        await asyncio.sleep(0.1)
        assert not await asyncio.to_thread(lambda: lock.acquire(timeout=0.1))
        hold()

    with pytest.raises(NotSimulated, match=r"a wait .*test_program\.py:\d+ in hold"):
        on_a_node(work)
    assert lock.acquire(blocking=False)


def test_a_lock_of_a_killed_process_is_an_error() -> None:
    lock = threading.Lock()

    def hold() -> None:
        with lock:
            sleep(60)

    async def main() -> None:
        async with Simulation(seed=1, nodes=1) as sim:
            sim.start("n1", asyncio.to_thread(hold))
            await sim.run_for(0.1)
            sim.kill("n1")
            await asyncio.to_thread(hold)

    with pytest.raises(NotSimulated, match=r"a lock that a killed process holds .* create the lock in"):
        simulate(main)


def test_the_pool_has_a_limit() -> None:
    async def work(sim: Simulation) -> None:
        began = monotonic()
        await asyncio.gather(*[asyncio.to_thread(sleep, 1) for _ in range(40)])
        assert monotonic() - began == pytest.approx(2, abs=0.01)

    on_a_node(work)


def test_a_thread_is_paused_and_killed_with_its_node_and_ends_with_the_run() -> None:
    ticks: list[object] = []

    def tick() -> None:
        while True:
            with suppress(BaseException):
                sleep(0.1)
                ticks.append(threading.current_thread())

    async def main() -> None:
        async with Simulation(seed=1, nodes=1) as sim:
            sim.start("n1", asyncio.to_thread(tick))
            for act, goes_on in (
                (sim.resume, True),
                (sim.pause, False),
                (sim.resume, True),
                (sim.kill, False),
            ):
                act("n1")
                before = len(ticks)
                await sim.run_for(1)
                assert (len(ticks) > before) == goes_on

    simulate(main)
    assert ticks[0] not in threading.enumerate()


def test_a_loop_that_never_sleeps_is_an_error_with_its_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(threads, "STUCK_S", 0.3)

    def spin() -> None:
        until = time.time() + DAY_S
        while time.time() < until:
            pass

    with pytest.raises(Hang, match=r"without sleeping \(.*test_program\.py:\d+ in spin\).*call time\.sleep"):
        on_a_node(lambda sim: asyncio.to_thread(spin))


@pytest.mark.parametrize("function", [time.time, time.sleep, os.urandom, len])
def test_a_function_keeps_its_hash_and_can_be_pickled(function):
    known = {function}

    async def main():
        assert function in known
        assert pickle.loads(pickle.dumps(function)) is function
        return {function}

    assert function in simulate(main)


@pytest.mark.parametrize("name", ["uuid6", "uuid7"])
def test_uuids_with_a_time_are_the_same_in_a_replay(name):
    draw = getattr(uuid, name)

    async def main():
        return [draw(), draw()]

    before, first, between, replay = draw(), simulate(main), draw(), simulate(main)

    assert first == replay and first[0] < first[1]
    assert before < between < draw()


def test_each_node_has_a_hardware_address_that_is_not_the_machines():
    async def address():
        return uuid.getnode()

    async def main():
        async with Simulation(nodes=2) as sim:
            return [await sim.start(name, address()) for name in ("n1", "n2", "n1")]

    one, other, again = simulate(main)

    assert one == again != other
