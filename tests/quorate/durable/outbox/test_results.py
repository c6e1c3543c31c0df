"""What a delivery does with the result of its method."""

import asyncio

import quorate
from tests.models import Nothing


class Worker(quorate.Singleton):
    ended = False

    def begin(self):
        self.task = asyncio.create_task(asyncio.Event().wait())
        return self.task

    def end(self):
        self.ended = self.task.cancel()

    def has_ended(self):
        return self.ended


class Boss(quorate.Durable[Nothing]):
    def send(self):
        for method in Worker.begin, Worker.end:
            self.node.entity(Worker, 1).after_save(method)


def test_a_task_that_a_def_method_returns_is_not_awaited():
    with quorate.Sandbox(Boss, Worker) as box:
        box.entity(Boss, 1).call(Boss.send)
        box.advance(1)
        assert box.entity(Worker, 1).call(Worker.has_ended)
