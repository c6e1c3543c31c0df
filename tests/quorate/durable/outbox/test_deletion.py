"""The messages that a deleted entity has sent to itself run, but get at no state."""

import asyncio
from contextlib import contextmanager

import pytest

import quorate

from .support import Book

pytestmark = pytest.mark.long


class Methods:
    def send(self, *methods):
        for method in methods:
            quorate.Ref.of(self).after_save(getattr(type(self), method))

    def mail(self):
        if self.is_down:
            raise quorate.Retry
        self.sent.append(quorate.delivery_key())

    @quorate.reentrant
    async def mail_slowly(self):
        await asyncio.sleep(1)
        self.mail()

    def read(self):
        self.sent.append(self.state)

    @quorate.reentrant
    async def read_and_retry(self):
        try:
            await asyncio.create_task(self._read())
        except Exception as error:
            raise quorate.Retry from error

    async def _read(self):
        self.read()

    def pass_on(self):
        self.send("read")

    async def remind(self):
        await self.set_reminder(self.read, after_s=1)

    async def keep(self):
        await self.checkpoint(1)

    async def close(self):
        await self.retire()

    def fill(self):
        self.state.items.append(1)


@contextmanager
def deleted(*methods, anew=False, **hooks):
    """The provider is down until after the deletion and a crash."""

    class Base(Methods, quorate.Durable[Book]):
        pass

    kind = type("Shop", (Base,), {"sent": [], "is_down": True, **hooks})
    with quorate.Sandbox(kind) as box:
        box.entity(kind, 1).call(kind.send, "mail", *methods)
        assert box.entities(kind).delete(1)
        if anew:
            box.entity(kind, 1).call(kind.fill)
        box.restart(crash=True)
        kind.is_down = False
        box.advance(40)
        yield (
            kind,
            box.entities(kind).show(1) is not None,
            str(box.problems(advice=True)).count("keeps the refused"),
        )


def test_mails_go_out_and_the_entity_stays_deleted():
    with deleted("mail_slowly", "close", "mail") as (kind, exists, refused):
        assert (len(kind.sent), len(set(kind.sent)), exists, refused) == (3, 3, False, 0)


@pytest.mark.parametrize("anew", [False, True])
def test_a_use_of_the_state_refuses_only_that_message(anew):
    methods = "read", "read_and_retry", "pass_on", "remind", "close", "mail"
    with deleted(*methods, anew=anew) as (kind, exists, refused):
        assert (len(kind.sent), exists, refused) == (2, anew, 4 + anew)


def test_a_mail_has_the_client_that_take_over_makes():
    sent = []

    def take_over(self, state):
        self.sent = sent

    with deleted("read", "keep", "mail", take_over=take_over) as (_, _, refused):
        assert (len(sent), refused) == (2, 2)
