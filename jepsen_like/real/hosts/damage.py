"""Damage to one file in the directory of a stopped program: a flipped bit, a cut, a lost file, or a corrupt tail.

It knows nothing about the program's formats. The same files and the same `position` give the same damage.
"""

import os
import random
from pathlib import Path
from typing import Literal

Harm = Literal["flip", "cut", "lose", "tail"]

TAIL_BYTES = 512
"""The most garbage that is appended."""


def damage(directory: Path, how: Harm, position: float) -> str | None:
    """Damage one file below `directory`. Returns what was done, or None if all files are empty.

    `position`, in [0, 1), chooses the file and the place in it. Its lower half goes to the *active* file, which is usually
    the end of a log. All other files share the upper half equally, whatever their size, because a small file may hold a vote.
    "tail" always appends to the active file. Symbolic links are not followed. Raises `ValueError`, `OSError`.
    """
    if not 0 <= position < 1:
        raise ValueError(f"the position must be at least 0 and below 1, not {position}")
    files = _files(directory)
    if not files:
        return None
    path, within = (_active(files), position) if how == "tail" else _choose(files, position)
    name, size_bytes = path.relative_to(directory).as_posix(), files[path].st_size
    offset, bit = divmod(int(within * size_bytes * 8), 8)
    match how:
        case "flip":
            with path.open("r+b") as file:
                file.seek(offset)
                byte = file.read(1)[0]
                file.seek(offset)
                file.write(bytes([byte ^ (1 << bit)]))
            return f"bit {bit} of byte {offset} of {name} flipped"
        case "cut":
            os.truncate(path, offset)
            return f"{name} cut from {size_bytes} to {offset} bytes"
        case "lose":
            path.unlink()
            return f"{name} deleted"
        case "tail":
            garbage = random.Random(position).randbytes(1 + int(position * TAIL_BYTES))
            with path.open("ab") as file:
                file.write(garbage)
            return f"{len(garbage)} bytes of garbage appended to {name}"


def _files(directory: Path) -> dict[Path, os.stat_result]:
    """The regular files that hold data, sorted by path."""
    paths = sorted(Path(folder, name) for folder, _, names in os.walk(directory) for name in names)
    found = {path: path.stat() for path in paths if path.is_file() and not path.is_symlink()}
    return {path: status for path, status in found.items() if status.st_size and path.name.lower() != "lock"}


def _active(files: dict[Path, os.stat_result]) -> Path:
    """The largest of the files that were written last: within a second, because a log often has small companions."""
    last = max(status.st_mtime for status in files.values())
    recent = [path for path, status in files.items() if status.st_mtime >= last - 1.0]
    return max(recent, key=lambda path: files[path].st_size)


def _choose(files: dict[Path, os.stat_result], position: float) -> tuple[Path, float]:
    """A file, and a position in [0, 1) within it."""
    active = _active(files)
    others = [path for path in files if path != active]
    shares = [active] * max(1, len(others)) + others
    index, within = divmod(position * len(shares), 1)
    return shares[int(index)], within
