"""Reads the files that the commands `quorate jepsen ...` are given: histories and saved runs."""

from collections.abc import Callable
from pathlib import Path
from traceback import clear_frames
from typing import TypeVar

from quorate.core import ConfigError
from quorate.core.values.saved_text import read_saved
from quorate.jepsen_like.history import HistoryError

FILE_LIMIT_BYTES = 2 << 30

T = TypeVar("T")


def from_file(path: Path, use: Callable[[str], T]) -> T:
    """Return what `use` makes of the text of a file.

    Raises `ConfigError`, which names the file, if it is unreadable or too large, or if `use` raises `HistoryError`.
    """
    try:
        return use(read_saved(path, str(path), FILE_LIMIT_BYTES))
    except HistoryError as error:
        raise ConfigError(f"{path}: {error}") from error
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error
    except RecursionError:
        raise ConfigError(f"{path}: a value is nested too deeply") from None
    except MemoryError as error:
        clear_frames(error.__traceback__)  # they hold what was read
        raise ConfigError(f"{path} needs more memory than this process may use") from None
