"""Plain `def` functions as the one owner, on one node."""

import re

import pytest

from .programs import Programs

HEAD = """
    import asyncio, logging, os, signal, sys
    import quorate
    from tools import *
    logging.basicConfig(level="INFO", format="%(levelname)s %(name)s: %(message)s")
    log = logging.getLogger(__name__)

    async def serve(*exports, then=None, **options):
        async with quorate.Node("a@127.0.0.1:0", cookie="c" * 32, store="memory", preset="wan", exports=exports, **options) as node:
            await (then(node) if then else asyncio.Event().wait())
"""


@pytest.mark.long
@pytest.mark.nightly
def test_a_loop_saves_in_its_finally_block_and_goes_on_from_there(programs: Programs) -> None:
    programs.write(
        script=HEAD
        + """
    @quorate.only_one("poller")
    def poll(own):
        hold()
        try:
            log.info("%s begins with %s, fence %d.", own.name, own.state, own.fence)
            log.debug("hidden")
            while True:
                own.checkpoint("busy")
        finally:
            own.checkpoint({"cursor": (1, b"x")})
            log.info("cleaned up")

    async def restart(node):
        await asyncio.to_thread(wait, "go")
        await node.singletons.pause("poller")
        while node.singletons.running():
            await asyncio.sleep(0.01)
        await node.singletons.resume("poller")
        await asyncio.Event().wait()

    quorate.run(serve(poll, then=restart))
    """
    )
    node = programs.start("script.py")
    first = node.says(r"INFO __main__: poller begins with None, fence (\d+)\.")
    (programs.folder / "go").touch()
    second = node.says(r"begins with {'cursor': \(1, b'x'\)}, fence (\d+)\.")
    assert int(second[1]) > int(first[1])
    node.terminate()
    assert node.wait(90) == 0
    assert node.output().count("begins with None") == 1
    assert not re.search("hidden|TWO OWNERS|Traceback", node.output())


@pytest.mark.long
def test_a_job_keeps_its_process_until_it_fails(programs: Programs) -> None:
    programs.write(
        script=HEAD
        + """
    runs = []

    @quorate.every(0.05)
    def report(at, own):
        own.checkpoint((own.state or 0) + 1)
        runs.append(at)
        say(own.name, at.tzinfo, "run", own.state, "is number", len(runs))
        if own.state == 2:
            own.checkpoint(object())
        if own.state == 3:
            os._exit(3)

    if __name__ == "__main__":
        quorate.run(serve(report))
    """
    )
    node = programs.start("script.py")
    node.says("script.report UTC run 2 is number 2")
    node.says(r"(?s)the job script.report has failed.*in report\n +own.checkpoint\(object\(\)\).*EncodeError")
    node.says("run 3 is number 1")
    node.says("the process of report has exited with code 3")


@pytest.mark.long
def test_a_run_that_its_guard_has_ended_is_repeated(programs: Programs) -> None:
    programs.write(
        script=HEAD
        + """
    @quorate.every(0.1, missed="all")
    def report(at, own):
        if own.state is None:
            own.checkpoint(at.timestamp())
            os.kill(os.getppid(), signal.SIGKILL)
        else:
            say("repeated:", own.state == at.timestamp())
        wait()

    quorate.run(serve(report))
    """
    )
    assert programs.start("script.py").says(r"repeated: (\w+)\n")[1] == "True"


@pytest.mark.long
def test_a_function_that_ignores_sigterm_is_dead_when_its_node_has_closed(programs: Programs) -> None:
    programs.write(
        script=HEAD
        + """
    @quorate.only_one("poller")
    def poll(own):
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        hold()
        open("runs", "w").close()
        wait()

    brief = quorate.ProcessConfig(exit_deadline_s=0.5)
    asyncio.run(serve(poll, then=lambda node: asyncio.to_thread(wait, "runs"), processes=brief))
    hold()
    """
    )
    node = programs.start("script.py")
    assert node.wait(90) == 0
    assert "TWO OWNERS" not in node.output()
    node.says("'poller' did not end within 0.5 s after SIGTERM")


@pytest.mark.long
def test_modules_that_import_each_other_are_found(programs: Programs) -> None:
    programs.write(
        web="app = 'the app'\nfrom jobs import poll",
        jobs="import quorate\nfrom web import app\n@quorate.only_one('poller')\ndef poll(own): print('has', app)",
        script=HEAD + "    import web\n    quorate.run(serve(web.poll))",
    )
    programs.start("script.py").says("has the app")


@pytest.mark.long
def test_the_classes_of_a_script_have_the_same_names_in_the_child(programs: Programs) -> None:
    programs.write(
        script=HEAD
        + """
    from dataclasses import dataclass

    @dataclass
    class Nothing: ...

    class Cart(quorate.Durable[Nothing]): ...

    @quorate.only_one("poller")
    def poll(own):
        say("known as", quorate.Exports().known_as(Cart))

    quorate.run(serve(poll))
    """
    )
    assert programs.start("script.py").says(r"known as (\S+)\n")[1] == "script.Cart"
