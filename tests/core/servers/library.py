"""A pool whose code counts as that of a library, and which needs `await` to give a connection back."""

SOURCE = """
import asyncio

class Pool:
    def __init__(self):
        self.taken, self.sent = 0, []
        self.answers = asyncio.Event()
        self.answers.set()

    async def execute(self, statement):
        await asyncio.sleep(0)
        await self.answers.wait()
        self.sent.append(statement)

    async def release(self):
        await self.execute("reset")
        self.taken -= 1

    async def __aenter__(self):
        self.taken += 1

    async def __aexit__(self, kind, error, trace):
        try:
            await self.execute("rollback" if kind else "commit")
        finally:
            await asyncio.shield(self.release())
"""


def pool_of(package, folder):
    module = {"__name__": f"{package}.pool"}
    exec(compile(SOURCE, f"{folder}/{package}/pool.py", "exec"), module)  # noqa: S102 -- our own text
    return module["Pool"]


Pool = pool_of("aiomysql", "/site-packages")
