"""A job gives its effect a random key, so a repeated run has the effect twice."""

import asyncio
from datetime import datetime
from uuid import uuid4

import quorate
from quorate.jepsen_like import Nemesis, Simulation
from quorate.jepsen_like.testing.clients import Clients

from . import Switch

SENT: dict[str, datetime] = {}


async def send_once(key: str, edition: datetime) -> None:
    """A mail service, which ignores a key that it knows."""
    await asyncio.sleep(0.04)
    SENT.setdefault(key, edition)
    await asyncio.sleep(0.04)


@quorate.cron("*/5 * * * * *", name="digest")
async def send_digest(at: datetime) -> None:
    await send_once(at.isoformat() if Switch.mended else uuid4().hex, at)


EXPORTS = [send_digest]


async def scenario(clients: Clients, nemesis: Nemesis, sim: Simulation) -> None:
    SENT.clear()
    await sim.run_for(25)
    editions = sorted(SENT.values())
    assert editions == sorted(set(editions))
