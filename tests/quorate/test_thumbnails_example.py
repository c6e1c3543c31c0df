"""The example of the page on pools runs under uvicorn, as that page says."""

import re
import shutil
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from io import BytesIO
from pathlib import Path

import psutil
import pytest
from PIL import Image

from tests.docs.pages import DOCS, ROOT, blocks, matches, shell

EXAMPLE = ROOT / "examples/thumbnails.py"
PAGE = (DOCS / "pools.md").read_text()


def test_the_example_is_short_and_the_page_shows_lines_of_it() -> None:
    code = EXAMPLE.read_text()
    assert len(code.splitlines()) < 60
    assert set(blocks(PAGE, "python")[0].splitlines()) <= {*code.splitlines(), "    ..."}


def post_all(port: int, files: list[bytes]) -> list[tuple[int, bytes]]:
    """Send all files, and only then read the status and the body of each response."""
    with ExitStack() as stack:
        connections = [stack.enter_context(closing(HTTPConnection("127.0.0.1", port))) for _ in files]
        for connection, file in zip(connections, files, strict=True):
            connection.request("POST", "/thumbnail", file)
        return [(one.status, one.read()) for one in map(HTTPConnection.getresponse, connections)]


def kill(processes: list[psutil.Process]) -> None:
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.kill()


@pytest.mark.long
@pytest.mark.nightly
def test_runners_come_make_thumbnails_and_go(tmp_path: Path) -> None:
    shutil.copy(EXAMPLE, tmp_path)
    Image.new("RGBA", (640, 480), "red").save(file := BytesIO(), "PNG")
    photo = file.getvalue()
    (command,) = re.findall(r"^uvicorn .*", PAGE, re.MULTILINE)
    with shell("exec " + command.replace("8000", "0"), tmp_path) as process, ExitStack() as stack:
        port = int(next(matches(process, r"running on http://127.0.0.1:(\d+)"))[1])
        server = psutil.Process(process.pid)
        stack.callback(lambda: kill(server.children(recursive=True)))  # runners have sessions of their own
        assert server.children() == []

        replies = post_all(port, [photo] * 20)  # no runner has booted yet, so the queue overflows
        assert {status for status, _ in replies} == {200, 503}
        for body in [body for status, body in replies if status == 200]:
            small = Image.open(BytesIO(body))
            assert (small.format, small.size) == ("JPEG", (128, 96))

        bad = [b"no image", b"", photo[: len(photo) // 2], bytes(10_000_001)]
        assert [status for status, _ in post_all(port, bad)] == [415, 415, 415, 413]

        assert 1 <= len(server.children()) <= 2
        _, left = psutil.wait_procs(server.children(recursive=True), timeout=60)
        stack.callback(kill, left)
        assert left == []
        assert server.children() == []
