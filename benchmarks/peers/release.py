"""An earlier release of Quorate, from the history of this clone."""

import asyncio
import io
import shutil
import subprocess
import tarfile
from pathlib import Path

from benchmarks.harness import Round, Setup
from benchmarks.site import HERE, NotInstalled, Site


def of(commit: str, setup: Setup) -> dict[str, Setup]:
    """Return the peer that runs `setup` with the code of this commit."""

    async def released(site: Site) -> Round:
        checkout = site.folder()
        await asyncio.to_thread(_unpack, commit, checkout)
        return await setup(await site.stack.enter_async_context(Site(site.size, checkout)))

    return {f"Quorate `{commit}`": released}


def _unpack(commit: str, folder: Path) -> None:
    if shutil.which("git") is None:
        raise NotInstalled("git")
    archive = subprocess.run(["git", "archive", commit], cwd=HERE.parent, capture_output=True, check=False)
    if archive.returncode:
        raise NotInstalled(f"the commit {commit} (`git fetch --unshallow` gets it)")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(folder, filter="data")
