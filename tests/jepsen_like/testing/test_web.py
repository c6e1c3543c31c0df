"""A `SimpleWorkload` over HTTP: the outcomes of its requests, and mistakes in its set-up."""

import asyncio
import urllib.request
from contextlib import closing
from urllib.error import HTTPError

import httpx
import pytest

from quorate import NoQuorum
from quorate.core import ConfigError
from quorate.jepsen_like.real.cluster import runs_a_program
from quorate.jepsen_like.real.spec import RealSpec
from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.jepsen_like.testing.outcomes import outcome_of
from quorate.jepsen_like.testing.web import outcome_of_requests
from tests.jepsen_like.real.rooms import Visits


async def with_httpx(url, timeout_s):
    async with httpx.AsyncClient(timeout=timeout_s, trust_env=False, verify=False) as http:
        return (await http.get(url)).raise_for_status().text


async def with_aiohttp(url, timeout_s):
    aiohttp = pytest.importorskip("aiohttp")
    async with aiohttp.request("GET", url, timeout=aiohttp.ClientTimeout(timeout_s)) as response:
        response.raise_for_status()
        return await response.text()


async def with_requests(url, timeout_s):
    with pytest.importorskip("requests").Session() as http:
        http.trust_env = False
        response = await asyncio.to_thread(http.get, url, timeout=timeout_s)
        response.raise_for_status()
        return response.text


async def with_urllib(url, timeout_s):
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with await asyncio.to_thread(direct.open, url, timeout=timeout_s) as response:
            return (await asyncio.to_thread(response.read)).decode()
    except HTTPError as error:
        error.close()
        raise


async def outcome(client, behaviour):
    """`behaviour` is the status of the server's reply, or how it fails to give one."""

    async def serve(reader, writer):
        with closing(writer):
            await reader.read(4096)
            if behaviour == "silent":
                await reader.read()
            elif behaviour == "cut short":
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nyes")
            elif behaviour != "closes":
                writer.write(b"HTTP/1.1 %d X\r\nContent-Length: 3\r\n\r\nyes" % behaviour)

    with closing(await asyncio.start_server(serve, "127.0.0.1", 0, start_serving=False)) as server:
        if behaviour != "refuses":
            await server.start_serving()
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        return await outcome_of_requests(client(url, 0.1 if behaviour in ("silent", "refuses") else 30))


each_client = pytest.mark.parametrize("client", [with_httpx, with_aiohttp, with_requests, with_urllib])


@each_client
@pytest.mark.parametrize("behaviour", ["silent", "refuses", "closes", "cut short", 504])
def test_a_request_without_an_answer_has_an_unknown_outcome(client, behaviour) -> None:
    assert asyncio.run(outcome(client, behaviour))[0] == "info"


@each_client
def test_a_reply_is_the_result_and_an_error_of_the_application_is_raised(client) -> None:
    assert asyncio.run(outcome(client, 200)) == ("ok", "yes")
    with pytest.raises(Exception, match="500"):
        asyncio.run(outcome(client, 500))


class WebVisits(Visits):
    node_url = "http://{host}:{port2}"


@pytest.mark.parametrize("url", ["http://{host}:{prot}", "http://localhost:8000", True])
def test_an_invalid_url_is_refused(url) -> None:
    with pytest.raises(ConfigError, match="node_url is"):
        type("Wrong", (Visits,), {"node_url": url})()


def test_a_run_without_a_web_server_is_refused() -> None:
    with pytest.raises(ConfigError, match="needs --node-command"):
        runs_a_program(RealSpec(f"{__name__}:WebVisits"))
    with pytest.raises(ConfigError, match="the simulation runs no web server"):
        run(RunSpec(f"{__name__}:WebVisits", nodes=1, faults="none", time_s=1.0))


async def raising(error):
    raise error


@pytest.mark.parametrize("package", ["httpx2", "httpcore"])
def test_the_relatives_of_httpx_lose_replies_as_it_does(package):
    error = type("NetworkError", (Exception,), {"__module__": package})()
    assert asyncio.run(outcome_of_requests(raising(error))) == ("info", {"error": "NetworkError"})


@pytest.mark.parametrize(
    ("classify", "error"),
    [(outcome_of_requests, httpx.ReadError("killed")), (outcome_of, NoQuorum("nothing happened"))],
)
def test_a_task_group_has_an_unknown_outcome_if_faults_explain_all_its_errors(classify, error):
    group = ExceptionGroup("outer", [ExceptionGroup("inner", [error]), TimeoutError()])
    assert asyncio.run(classify(raising(group))) == ("info", {"error": type(error).__name__})
    with pytest.raises(ExceptionGroup):
        asyncio.run(classify(raising(ExceptionGroup("with a bug", [error, KeyError("bug")]))))
