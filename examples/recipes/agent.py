"""One owner for each session of an agent.

Follow the set-up in `docs/recipes.md`, and then run the commands below in one terminal.

The bug: two messages of one user reach two replicas. Each replica loads the history, calls a tool, and saves the history, so one turn is
lost. If a replica dies during a turn, a retry repeats all of its tool calls.

The cure: each session is an entity. It handles one turn at a time, saves each step, and streams its answer.

The web server, `web.py`, passes the tokens on as server-sent events.

```sh
python agent.py >> agent.log & a=$!
python agent.py >> agent.log & b=$!
uvicorn web:app --port 8041 --no-access-log & web=$!
ask() { curl -sN "127.0.0.1:8041/trip/$1?steps=$2" | awk -v line="$1:" '/^data: / {line = line " " $2} END {print line}'; }
```

When both agents say `ready` and uvicorn runs, send two turns at the same time. The second waits for the first, and sees its result:

```sh
ask turn1 flight & first=$!
ask turn2 car; wait $first
```

```text
turn1: 1. flight booked
turn2: 2. car booked
```

Kill it. The owner dies during the second of three steps. The response continues, without an error, a gap or a repeat:

```sh
ask turn3 train,hotel,dinner & third=$!
until grep -q 'hotel with key trip/turn3' agent.log; do sleep 0.1; done
kill -9 $(awk 'END {print $NF}' agent.log); wait $third
```

```text
turn3: 3. train booked 4. hotel booked 5. dinner booked
```

The other process has skipped the finished step, and repeated the interrupted step with the same key:

```sh
tail -n 4 agent.log
```

```text
train with key trip/turn3/0 in process 28193
hotel with key trip/turn3/1 in process 28193
hotel with key trip/turn3/1 in process 28192
dinner with key trip/turn3/2 in process 28192
```

```sh
kill $web $a $b 2> /dev/null; wait $web $a $b
```

Promised: concurrent turns never overwrite each other's history. A saved step is neither lost nor repeated, even if the request is sent
again with the same `turn_id`.

Limits:

- An interrupted step calls its tool again, so the tool must recognize the key. Save each answer of your model as a step too, so that a
  repeated turn follows the same plan.
- A turn is cancelled if its browser disconnects. To finish the turn anyway, set a reminder.
- A deploy interrupts a turn, which then continues from its last saved step.

All other calls to a session wait for its running turn. `examples/agent.py` runs the sessions in the web workers, and saves each token.
"""

import asyncio
import os
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import quorate

STORE = Path(__file__).with_name("quorate.db")


async def call_tool(step: str, key: str) -> str:
    """Stands in for a model or a tool. A real tool gets `key` as its idempotency key."""
    print(f"{step} with key {key} in process {os.getpid()}", flush=True)
    await asyncio.sleep(2)
    return f"{step} booked"


@dataclass
class Progress:
    steps: quorate.Table[str, str]  # the result of each step, by its key


class Session(quorate.Durable[Progress], name="session"):
    @quorate.idempotent  # if the owner dies, the next one runs it again, and the tokens that were sent are left out
    async def turn(self, turn_id: str, steps: list[str]) -> AsyncIterator[str]:
        done = self.state.steps
        for number, step in enumerate(steps):
            key = f"{self.name}/{turn_id}/{number}"
            if key not in done:
                done[key] = f"{len(done) + 1}. {await call_tool(step, key)}"
            for token in done[key].split():
                yield token  # the step is saved before its first token is sent


if __name__ == "__main__":
    cluster = quorate.start(exports=[Session], store=STORE)
    cluster.ready()
    print("ready", file=sys.stderr)
    cluster.wait()
