"""Large parked states have their own files."""

from dataclasses import replace

import pytest

from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.parking import ParkedState, Parking, encode_parked
from quorate.registry.records.state_files import SLICE_BYTES
from tests.registry.support import MemoryDisk, MemoryFile, limit_disk
from tests.support import run

DATA = bytes(range(256)) * 5000
LARGE = ParkedState(b"large", 7, "a@h:1", DATA, holds=(5,), shared=DATA, interim=True)
SMALL = ParkedState(b"small", 8, "a@h:1", b"state")


async def filled() -> tuple[MemoryDisk, Parking]:
    disk = MemoryDisk()
    parking = Parking(disk)
    parking.add(LARGE)
    parking.add(SMALL)
    await parking.written()
    return disk, parking


def test_a_large_state_is_written_once_and_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: list[int] = []
    append = MemoryFile.append

    def counted(file: MemoryFile, data: bytes) -> None:
        sizes.append(len(data))
        append(file, data)

    monkeypatch.setattr(MemoryFile, "append", counted)

    async def main() -> None:
        disk, parking = await filled()
        last = replace(LARGE, interim=False)
        parking.add(last)
        await parking.written()
        assert max(sizes) <= SLICE_BYTES and sum(sizes) < len(DATA) + 1000
        disk.crash()
        again = Parking(disk)
        assert (again.of(b"large"), again.of(b"small")) == ([last], [SMALL])
        again.remove(b"large", 7)
        await again.written()
        assert disk.list("parked") == ["states.log"]

    run(main())


def test_a_damaged_file_is_kept_and_the_other_states_are_used(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        disk, _ = await filled()
        disk.files["parked/1.state"][1000] ^= 1
        again = Parking(disk)
        assert again.names() == [b"small"] and "checksum of parked/1.state is wrong" in caplog.text
        again.remove(b"small", 8)
        await again.written()
        assert disk.list("parked") == ["1.state.damaged", "states.log.damaged"]

    run(main())


def test_a_large_state_that_an_earlier_version_wrote_into_the_log_is_read_and_moved_out() -> None:
    async def main() -> None:
        disk, old = MemoryDisk(), ParkedState(b"large", 7, "a@h:1", DATA)
        disk.open("parked/states.log", create=True).append(encode_parked(old))
        parking = Parking(disk)
        parking.add(SMALL)
        await parking.written()
        disk.crash()
        assert Parking(disk).of(b"large") == [old] and disk.list("parked") == ["1.state", "states.log"]

    run(main())


@pytest.mark.parametrize("seed", range(4))
def test_the_directory_of_parked_states_survives_a_loss_of_power(seed: int) -> None:
    async def main() -> None:
        async with Simulation(seed=seed, nodes=1) as sim:
            await sim.run_for(2)
            parking = Parking(sim.disk("n1"))
            parking.add(SMALL)
            await parking.written()
            sim.crash("n1")
            assert Parking(sim.disk("n1")).names() == [b"small"]

    simulate(main)


def test_a_state_that_does_not_fit_keeps_neither_others_nor_its_predecessor_off_the_disk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        disk, _ = await filled()
        refused = limit_disk(monkeypatch, disk, len(DATA) + 1000)
        parking = Parking(disk)  # so the first write replaces the file, and the second one appends
        parking.add(replace(LARGE, data=DATA + b"later", interim=False))
        for fence in (9, 10):
            parking.add(replace(SMALL, fence=fence))
            await parking.written()
        assert parking.failed and len(refused) == 1
        disk.crash()
        again = Parking(disk)
        assert again.of(b"large") == [LARGE] and len(again.of(b"small")) == 3

    run(main())


@pytest.mark.parametrize("room_bytes", [0, 1000])
def test_a_full_disk_is_freed_of_obsolete_files(room_bytes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        disk, parking = await filled()
        limit_disk(monkeypatch, disk, sum(map(len, disk.files.values())) + room_bytes)
        other = ParkedState(b"other", 9, "a@h:1", DATA[:-1000])
        parking.add(other)
        await parking.written()
        parking.remove(b"large", 7)
        await parking.written()
        assert not parking.failed
        disk.crash()
        assert Parking(disk).of(b"other") == [other]

    run(main())


@pytest.mark.parametrize("damage", ["cut off", "length"])
def test_the_file_of_an_unreadable_record_is_kept_unless_a_loss_of_power_cut_that_off(damage: str) -> None:
    async def main() -> None:
        disk, _ = await filled()
        if damage == "cut off":
            del disk.files["parked/states.log"][20:]
        else:
            disk.files["parked/states.log"][1] ^= 1
        await Parking(disk).written()
        assert disk.list("parked") == ["1.state.damaged"] * (damage == "length") + ["states.log.damaged"]

    run(main())
