"""Judges the place of an SQLite file: its file system, its other names, and who watches it."""

import logging
import os
import shlex
import sys
from contextlib import suppress
from pathlib import Path

import psutil

from .port import DatabaseProblem

log = logging.getLogger("quorate.consensus")

REMOTE = (
    *("nfs", "cifs", "smb", "afs", "afpfs", "webdav", "davfs", "ceph", "gluster", "lustre", "gpfs", "gfs2"),
    *("ocfs2", "beegfs", "vboxsf", "sshfs", "s3fs", "gcsfuse", "blobfuse", "juicefs", "rclone"),
)


def require_one_name(path: Path) -> None:
    """Raise `DatabaseProblem` if the file can be opened without the -wal beside it, which has the latest writes."""
    if path.is_dir():  # which Docker creates for a mount of a missing file
        why = "it is a folder. Name a file in it"
    elif str(path) in _mounts():
        why = (
            "the file is mounted without its folder, where SQLite keeps the latest writes and its locks. Stop all of its "
            "nodes, move it into a folder with any -wal beside it, and mount the folder"
        )
    elif path.exists() and (links := path.stat().st_nlink) > 1:
        why = (
            f"the file has {links} hard links, and SQLite keeps the latest writes and its locks beside each. Delete the "
            "other links, or replace them with copies. To share the file, share its folder"
        )
    else:
        return
    raise DatabaseProblem(why, lasting=True)


def why_not_local(path: Path) -> str:
    """Why processes cannot share the file safely, or ""."""
    mounted = _mounts()
    kind = next((mounted[one] for one in map(str, (path, *path.parents)) if one in mounted), "")
    if not kind.removeprefix("fuse.").startswith(REMOTE):
        return ""
    return (
        f"it is on a network file system ({kind}), where SQLite's locks do not work. Use a local disk, or PostgreSQL for "
        "several machines"
    )


def warn_of_reloader(path: Path) -> None:
    """Other servers watch only source files, but Granian watches all files under the working directory."""
    if "granian" not in sys.modules:
        return
    options = {one.partition("=")[0] for one in sys.argv} | {
        name.replace("GRANIAN", "-").replace("_", "-").lower()
        for name, value in os.environ.items()
        if name.startswith("GRANIAN_") and value.lower() not in ("", "0", "false", "no", "off")
    }
    narrowed = any(one.startswith(("--reload-ignore-", "--reload-paths")) for one in options)
    if "--reload" in options and not narrowed and path.is_relative_to(Path.cwd()):
        log.warning(
            "`granian --reload` restarts its workers at each write to %s. Keep the file outside the working directory, or "
            "add `--reload-ignore-paths %s`",
            *(path, shlex.quote(str(path))),
        )


def _mounts() -> dict[str, str]:
    """The kind of file system, such as "ext4", by mount point."""
    with suppress(OSError):
        return {one.mountpoint: one.fstype for one in psutil.disk_partitions(all=True)}
    return {}
