"""A lock, and a leader.

Follow the set-up in `docs/recipes.md`, and then run the commands below in one terminal.

The bug: a worker's lock expires during a pause. It wakes up, and keeps running beside the next holder.

The cure: a block that loses its lock is stopped at its `await`, and raises `ClaimLost`. A leader is a worker that stays in its block.

```sh
python worker.py >> work.log & a=$!
python worker.py >> work.log & b=$!
```

Kill it, when `work.log` shows a leader:

```sh
kill -9 $(awk '/leads/ {pid = $1} END {print pid}' work.log)
```

```sh
uniq work.log
```

```text
27101 bills with fence 6
27102 bills with fence 9
27101 leads with fence 10
27102 leads with fence 15
```

```sh
kill $a $b 2> /dev/null; wait $a $b
```

Promised: one block holds the lock, and waiters get it in turn. On any node, `await node.registry.lookup("leader")` returns None, or an
entry with the leader's `metadata`.

Limits:

- Threads and requests that were already sent continue after a loss. So let your database check the fence: see `docs/fences.md`.
- The tasks and subprocesses that a block starts end with it. So open a shared pool before the block.
- Synchronous code cannot be stopped.
"""

import asyncio
import os
from contextlib import suppress
from pathlib import Path

import quorate


async def bill(node: quorate.Node) -> None:
    try:
        async with node.registry.lock("invoices", wait_s=30) as claim:  # 0 tries once
            print(f"{os.getpid()} bills with fence {claim.fence}", flush=True)
            await asyncio.sleep(0.5)  # your writes, each with claim.fence
    except quorate.ClaimLost:
        print("interrupted: a part may be done")
    except quorate.NameTaken, quorate.StoreError:
        print("not begun: the lock is busy, or the store is away")


async def lead(node: quorate.Node) -> None:
    while True:
        with suppress(quorate.ClaimLost):  # stand for election again
            async with node.registry.lock("leader", metadata=node.name) as claim:  # waits through outages
                while True:
                    print(f"{os.getpid()} leads with fence {claim.fence}", flush=True)
                    await asyncio.sleep(1)


async def main() -> None:
    async with quorate.Node(store=Path(__file__).with_name("quorate.db")) as node:
        await node.ready()
        await bill(node)
        await lead(node)


if __name__ == "__main__":
    quorate.run(main())
