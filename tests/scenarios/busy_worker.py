"""What the nodes of `test_busy_deploy.py` export."""

import asyncio

import quorate

MESSAGE_S = 10


class Worker(quorate.Singleton, name="worker"):
    """Keeps its jobs by `hand_over`, so an aborted message loses its job."""

    def take_over(self, state):
        self.done = state or []

    def hand_over(self):
        return self.done

    async def work(self, job):
        await asyncio.sleep(MESSAGE_S)
        self.done.append(job)

    def read(self):
        return self.done
