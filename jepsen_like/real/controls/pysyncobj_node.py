"""A node of the control `pysyncobj`. Arguments: DATA_DIR LISTEN_HOST CLIENT_PORT OWN_ADDRESS OTHER_ADDRESS...

A replicated dictionary with a journal and a dump file, and the library's own thread, sockets and timeouts. A client sends
one line of JSON, `[method, argument...]`, and gets `[result, FAIL_REASON]`.
"""

import asyncio
import json
import os
import sys
from contextlib import closing, suppress
from typing import Any

from pysyncobj import SyncObj, SyncObjConf, replicated

COMPACT_ENTRIES = 30  # in the log before a snapshot is made; 5000 by default, which short runs never reach
PADDING_BYTES = 2000  # with each value, so that a snapshot soon needs several messages of 64 KiB


class Dictionary(SyncObj):  # type: ignore[misc] # the library has no types
    def __init__(self, own: str, others: list[str], settings: Any) -> None:
        super().__init__(own, others, settings)
        self.values: dict[str, tuple[int, bytes]] = {}

    @replicated  # type: ignore[untyped-decorator] # as above
    def write(self, key: str, value: int, padding: bytes) -> None:
        self.values[key] = value, padding

    @replicated  # type: ignore[untyped-decorator] # as above
    def read(self, key: str) -> int | None:
        return self.values[key][0] if key in self.values else None


async def main(data_dir: str, host: str, port: str, own: str, *others: str) -> None:
    settings = SyncObjConf(
        bindAddress=f"{host}:{own.rpartition(':')[2]}",
        journalFile=os.path.join(data_dir, "journal"),
        fullDumpFile=os.path.join(data_dir, "dump"),
        logCompactionMinEntries=COMPACT_ENTRIES,
    )
    dictionary: Any = Dictionary(own, list(others), settings)
    loop = asyncio.get_running_loop()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        replies: asyncio.Queue[object] = asyncio.Queue()

        def answer(result: object, reason: int) -> None:
            loop.call_soon_threadsafe(replies.put_nowait, [result, reason])

        with closing(writer), suppress(OSError, EOFError):
            match json.loads(await reader.readuntil()):
                case ["write", key, value]:
                    dictionary.write(key, value, os.urandom(PADDING_BYTES), callback=answer)
                case ["read", key]:
                    dictionary.read(key, callback=answer)
                case ["led_term"]:
                    answer(dictionary.raftCurrentTerm if dictionary._isLeader() else 0, 0)
            writer.write(json.dumps(await replies.get()).encode() + b"\n")

    await (await asyncio.start_server(serve, host, int(port))).serve_forever()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
