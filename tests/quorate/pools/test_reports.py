"""What goes wrong where no caller sees it is logged."""

import pytest

import quorate
from quorate.pools import Command
from tests.support import run

from .test_pools import double, long, nap, scene


def test_a_detached_def_function_that_fails_is_logged_with_its_own_traceback(caplog):
    @scene()
    async def check(s):
        await s.on(lambda pool: pool.detach(double, -1))
        await s.until(lambda: "ValueError: negative" in caplog.text)
        assert "in double" in caplog.text

    check()


@long
def test_a_back_end_that_cannot_list_is_logged_once(caplog):
    @scene(min=1)
    async def check(s):
        await s.run(nap, 1)
        s.runners.troubles["refused"] = 1
        await s.restart("n1", version="2")
        await s.sim.run_for(20)
        assert caplog.text.count("cannot list its runners") == 1

    check()


def test_a_stop_command_that_fails_for_an_exited_runner_is_logged_once(caplog):
    backend = Command(start=["true"], stop=["false", "{id}"], list=["true"])
    for id in ("g-a", "g-b"):
        run(backend.stop(id))
    assert [one.levelname for one in caplog.records].count("WARNING") == 1


def test_a_back_end_with_a_plain_method_is_refused():
    class Plain(Command):
        def stop(self, id):
            pass

    with pytest.raises(quorate.ConfigError, match=r"`stop` .* must be `async def`"):
        quorate.Pool("p", Plain(start=["true"], stop=["true", "{id}"], list=["true"]))
