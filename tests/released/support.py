"""Starts simulated nodes on directories of the real disk."""

import json
from contextlib import asynccontextmanager

from quorate.cli import main
from quorate.jepsen_like import Simulation
from quorate.jepsen_like.simulation.disk import SimDisk

from .program import EXPORTS, KEYS, Books, Note, Plain, Scripted, singleton

NEW = "sim@new:9000"
LATER_S = 5 * 3600  # how far the clocks are ahead of those of the release


def facts(folder):
    return json.loads((folder / "facts.json").read_text())


def files_in(directory):
    paths = (path for path in sorted(directory.rglob("*")) if path.is_file() and path.name != "lock")
    return {path.relative_to(directory).as_posix(): path.read_bytes() for path in paths}


def directories(folder):
    """The files of each data directory in a folder, by node."""
    return {directory.name: files_in(directory) for directory in sorted(folder.iterdir())}


async def fill(disk, files):
    for path, data in files.items():
        folder = path.rpartition("/")[0]
        disk.make_dir(folder)
        file = await disk.create(path)
        file.append(data)
        await file.sync()
        file.close()
        await disk.sync_dir(folder)
    await disk.sync_dir()
    return disk


async def disk_with(files):
    return await fill(SimDisk(), files)


@asynccontextmanager
async def stopped_cluster(directories, exports=(*EXPORTS, Note, Scripted), **settings):
    async with Simulation(nodes=list(directories), exports=exports, start=False, **settings) as sim:
        for name, files in directories.items():
            await fill(sim.disk(name), files)
            sim.jump(name, LATER_S)
        yield sim


async def start(sim, *names):
    """Returns the first of the nodes."""
    for name in names:
        sim.restart(name)
    for name in names:
        await sim.up(name)
    return sim.node(names[0])


def restore(target, *arguments, name=NEW):
    """Returns the exit code. `target` gets the directory of the node `new`."""
    return main(["restore", *map(str, arguments), "--data-dir", str(target / "new"), "--name", name])


async def state_of(node, kind, key):
    return await (await singleton(node, kind, key)).call(kind.get)


async def check_names(node):
    for key in KEYS:
        assert (await node.registry.lookup(("name", key))).metadata == Books(key)


async def check_checkpoints(node, fences):
    for key, fence in zip(KEYS, fences, strict=True):
        ref = await singleton(node, Plain, key)
        assert await ref.call(Plain.get) == Books(key)
        assert (await ref.call(Plain.place))[1] > fence
