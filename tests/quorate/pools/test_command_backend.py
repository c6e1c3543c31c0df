"""`Command`, with small scripts in place of a platform's tool."""

import asyncio
import json
import select
import socket
import sys

import pytest

from quorate.core import ConfigError
from quorate.pools import Command, Launch
from quorate.pools.command import END_BYTES, LIST_BYTES
from tests.support import run

LAUNCH = Launch("video-1a-x7", "video-1a", "video", "2; $(touch x) {id}", {"A": "b c", "D": '{"e":"{pool}"}'})


def script(text, *arguments):
    return [sys.executable, "-S", "-c", f"import sys, os; {text}", *arguments]


def command(**lines):
    return Command(**{"start": ["true"], "stop": ["true", "{id}"], "list": ["true"]} | lines)


def test_values_arrive_as_whole_arguments_and_in_the_environment(tmp_path):
    record = "import json; open(sys.argv[1], 'w').write(json.dumps([os.environ['A'], *sys.argv[2:]]))"
    braces = ['{"a":{"name":"{id}"}}', "{.items[*].name}{{end}}", "{{.Names}}", "{}"]
    start = script(record, tmp_path / "seen", "{group}/{pool}", "{version}", "--env={env}", *braces)
    run(command(start=start).start(LAUNCH))
    assert json.loads((tmp_path / "seen").read_text()) == [
        *("b c", "video-1a/video", LAUNCH.version, "--env=A=b c", '--env=D={"e":"{pool}"}'),
        *('{"a":{"name":"video-1a-x7"}}', "{.items[*].name}{end}", "{{.Names}}", "{}"),
    ]


@pytest.mark.parametrize(
    ("lines", "cure"),
    [
        ({"start": "kubectl run {id}"}, "list of arguments"),
        ({"start": []}, "the program as the first"),
        ({"start": ["sleep", 1]}, "list of strings"),
        ({"start": ["run", "{name}"]}, r"\{id\}, \{group\}.* write \{\{name\}\}"),
        ({"list": ["get", "{id}"]}, r"may use \{group\}\."),
        ({"stop": ["delete", "--all"]}, r"put \{id\}"),
        ({"timeout_s": 0}, "over 0"),
    ],
)
def test_a_wrong_line_is_refused_with_its_cure(lines, cure):
    with pytest.raises(ConfigError, match=cure):
        command(**lines)


def test_list_finds_the_ids_of_its_group_in_any_text():
    text = 'NAME  POOL\r\n\r\npod/g-1-a  pool=g-1\r\n"g-1-b" g-1-a\ng-12-c other-g-1-d g-1-e-f\n'
    assert run(command(list=["printf", text]).list("g-1")) == ["g-1-a", "g-1-b"]


@pytest.mark.parametrize(
    ("line", "said"),
    [
        (script("print('g-a'); sys.exit('x' * 100_000 + 'forbidden')"), "code 1: x+forbidden$"),
        (["/no/such/tool"], "cannot be run"),
        (script(f"print('g-a', ' ' * {LIST_BYTES})"), "more than"),
    ],
)
def test_a_list_that_fails_is_an_error_with_the_reason(line, said):
    with pytest.raises(ChildProcessError, match=said) as raised:
        run(command(list=line).list("g"))
    assert len(str(raised.value)) < END_BYTES + 200


def test_a_command_that_hangs_is_killed():
    with pytest.raises(ChildProcessError, match=r"killed after 0\.05 s"):
        run(command(start=["sleep", "100"], timeout_s=0.05).start(LAUNCH))


def test_a_cancelled_command_is_killed_with_what_it_has_started():
    async def main():
        connected = asyncio.Queue()
        async with await asyncio.start_server(
            lambda *ends: connected.put_nowait(ends), "127.0.0.1"
        ) as server:
            text = "import socket; s = socket.create_connection(('127.0.0.1', int(sys.argv[1]))); os.fork(); s.recv(1)"
            line = script(text, str(server.sockets[0].getsockname()[1]))
            starting = asyncio.create_task(command(start=line).start(LAUNCH))
            reader, writer = await connected.get()
            starting.cancel()
            assert await reader.read() == b""
            writer.close()
            await asyncio.wait([starting])

    run(main())


@pytest.mark.slow
@pytest.mark.parametrize("cancellations", [1, 2])
def test_a_command_that_is_cancelled_before_its_pipes_are_connected_is_killed_too(cancellations):
    async def main():
        with socket.create_server(("127.0.0.1", 0)) as server:
            text = "import socket; os.fork() and os.wait(); socket.create_connection(('127.0.0.1', int(sys.argv[1]))).recv(1)"
            starting = asyncio.create_task(
                command(start=script(text, str(server.getsockname()[1]))).start(LAUNCH)
            )
            await asyncio.sleep(0)
            while not select.select([server], [], [], 0.5)[0]:  # noqa: ASYNC110 (the loop must stand while it starts)
                await asyncio.sleep(0)
            with server.accept()[0] as child:
                for _ in range(cancellations):
                    starting.cancel()
                    await asyncio.sleep(0)
                child.setblocking(False)
                assert await asyncio.get_running_loop().sock_recv(child, 1) == b""
            # After a second cancellation, a task of its own reaps the command.
            await asyncio.wait({starting, *asyncio.all_tasks()} - {asyncio.current_task()})

    run(main())


def test_stop_may_fail_only_for_a_runner_that_is_not_listed():
    backend = command(stop=["false", "{id}"], list=["echo", "{group}-here"])
    run(backend.stop("g-1-gone"))
    with pytest.raises(ChildProcessError, match=r"the stop command \(false\)"):
        run(backend.stop("g-1-here"))


def test_the_output_comes_from_a_fourth_command():
    assert run(command().output("g-a")) == ""
    assert run(command(output=["echo", "log of {id}"]).output("g-a")) == "log of g-a"


@pytest.mark.parametrize(
    ("image", "version", "blamed"),
    [("app:{version}", "", True), ("app:{version}", "2", False), ("app", "", False)],
)
def test_a_failed_start_names_an_empty_version_that_it_has_used(image, version, blamed):
    backend = command(start=script("sys.exit('Invalid image name')", image))
    with pytest.raises(ChildProcessError, match="Invalid image name") as raised:
        run(backend.start(Launch("g-a", "g", "video", version, {})))
    assert ("Node(version=...)" in str(raised.value)) == blamed


def test_a_start_that_accepts_an_empty_version_gets_it(tmp_path):
    run(command(start=["touch", tmp_path / "app{version}"]).start(Launch("g-a", "g", "video", "", {})))
    assert (tmp_path / "app").exists()
