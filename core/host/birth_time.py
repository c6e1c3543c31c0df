"""Reads when a file was created. Unlike its number and its other times, that outlasts a remount and `chown`, and no copy has it."""

import os
import struct
import sys

# Of statx(2), which many builds of Python lack.
_AT_FDCWD = -100
_STATX_BTIME = 0x800
_STATX = struct.Struct("=I76xq168x")  # the mask, and the seconds of `stx_btime`


def birth_s(path: str) -> int | None:
    """The seconds since 1970; None if the system or the file system does not tell."""
    if sys.platform != "linux":
        born = getattr(os.stat(path), "st_birthtime", 0)
        return int(born) if born > 0 else None
    import ctypes

    statx, found = getattr(ctypes.CDLL(None), "statx", None), ctypes.create_string_buffer(_STATX.size)
    if statx is None or statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, found):
        return None
    mask, seconds = _STATX.unpack(found.raw)
    return seconds if mask & _STATX_BTIME and seconds > 0 else None
