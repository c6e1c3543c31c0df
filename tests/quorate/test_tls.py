"""TLS and two cookies as programs and operators use them: nodes, clients, the watchdog, the command."""

import asyncio
import stat
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import typer.main

import quorate
from quorate.cli import certs, main
from quorate.cli.app import app
from quorate.cli.failures import DONE, USAGE
from quorate.cli.options import Credentials
from quorate.consensus.engines.client.store_client import StoreClient
from quorate.core.authentication.cookie import keys_of
from quorate.core.authentication.tls import VARIABLES
from quorate.core.host.real import real_runtime
from quorate.watchdog import testimony

from .node_in_thread import COOKIE, free_port

NEW = "the new cookie of the tests"


@pytest.mark.long
def test_members_clients_commands_and_watchdogs_reach_a_node_under_tls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    a = f"a@127.0.0.1:{asyncio.run(free_port())}"
    assert main(["certs", "make", a, "web@127.0.0.1", "client", "--dir", str(tmp_path)]) == DONE
    of_voter, of_web, of_client = (line.split() for line in capsys.readouterr().out.splitlines())
    assert {stat.S_IMODE(key.stat().st_mode) for key in tmp_path.glob("*.key")} == {0o600}
    monkeypatch.setenv("QUORATE_COOKIE", NEW)
    web = quorate.TLS(*of_web[1::2])
    contexts = web.context(0.0, server=True), web.context(0.0, server=False)

    async def run() -> None:
        async with (
            quorate.Node(
                a,
                cookie=[COOKIE, NEW],
                tls=quorate.TLS(*of_voter[1::2]),
                data_dir=tmp_path / "a",
                preset="local",
            ) as voter,
            quorate.Node("web@127.0.0.1", cookie=COOKIE, tls=contexts, cluster=[a], preset="local") as member,
        ):
            await member.ready()
            assert await asyncio.to_thread(main, ["status", "--node", a, *of_client]) == DONE
            assert await asyncio.to_thread(main, ["status", "--node", a]) == USAGE
            assert "requires TLS" in capsys.readouterr().err
            for name, path in zip(VARIABLES, of_client[1::2], strict=True):
                monkeypatch.setenv(name, path)
            assert await asyncio.to_thread(main, ["members", "--node", a]) == DONE
            async with quorate.connect([a], preset="local") as client:
                assert client.name in voter.nodes()
            assert isinstance(member._store, StoreClient)
            said = testimony.Testimony.of(member.name, member._store, COOKIE, web.files)
            assert said is not None
            assert await testimony.testify(real_runtime(), testimony.Testimony.decode(said.encode()))

    asyncio.run(run())


def test_each_command_that_takes_a_cookie_takes_certificates() -> None:
    commands: list[Any] = [typer.main.get_command(app)]
    for command in commands:
        commands += getattr(command, "commands", {}).values()
        options = {parameter.name for parameter in command.params}
        if options & {"at", "cookie_file"}:
            assert {"cookie_file", "tls_cert", "tls_key", "tls_ca"} <= options, command.name


def test_settings_that_cannot_work_are_refused_at_the_start(tmp_path: Path) -> None:
    tls = quorate.TLS(*certs.issue(tmp_path, ["a@127.0.0.1:9101"])[0])
    with pytest.raises(quorate.ConfigError, match=r"URI quorate://a@127\.0\.0\.1 among"):
        quorate.Node("a@127.0.0.1", cookie=COOKIE, tls=tls)
    contexts = tls.context(0.0, server=True), tls.context(0.0, server=False)
    with pytest.raises(quorate.ConfigError, match="a watchdog is another process"):
        quorate.Node("a@127.0.0.1", cookie=COOKIE, tls=contexts, cluster=["b@h:1"], watchdog=True)
    with pytest.raises(quorate.CookieError, match="is empty"):
        quorate.Node("a@127.0.0.1", cookie=" ")
    with pytest.raises(quorate.ConfigError, match="all three"):
        Credentials(tls_cert=tmp_path).tls()


def test_certs_make_names_the_extra_that_it_needs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(certs, "find_spec", lambda name: None)
    assert main(["certs", "make", "client", "--dir", str(tmp_path)]) == USAGE
    assert "quorate[certs]" in capsys.readouterr().err


def test_missing_files_and_options_are_named(tmp_path: Path) -> None:
    cert, _, ca = certs.issue(tmp_path, ["client"])[0]
    with pytest.raises(quorate.ConfigError, match=r"cannot find the key \S*nope.key:"):
        quorate.TLS(cert, tmp_path / "nope.key", ca)
    with pytest.raises(quorate.ConfigError, match=r"missing: --tls-key \(or QUORATE_TLS_KEY\)\n"):
        Credentials(tls_cert=cert, tls_ca=ca).tls()


def test_certs_make_never_replaces_the_certificate_of_another_name(tmp_path: Path) -> None:
    with pytest.raises(quorate.ConfigError, match="nothing was made"):
        certs.issue(tmp_path, ["web@*", "web@_"])
    assert not list(tmp_path.iterdir())
    assert certs.issue(tmp_path, ["web@*"]) == certs.issue(tmp_path, ["web@*"])
    with pytest.raises(quorate.ConfigError, match="nothing was made"):
        certs.issue(tmp_path, ["web@_"])


def test_a_watchdog_testifies_although_the_files_are_incomplete_when_its_node_dies(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (files,) = certs.issue(tmp_path, ["a@127.0.0.1"])
    said = testimony.Testimony(b"c", "a@h:1", 1, ("v@h:1",), 5.0, keys_of(COOKIE), tuple(map(str, files)))
    client = SimpleNamespace(request=AsyncMock())

    def last_line_of(parent: int, meanwhile: Callable[[bytes], object] = len) -> bytes:
        meanwhile(said.encode())
        files[0].write_bytes(b"")
        return said.encode()

    monkeypatch.setattr(testimony, "last_line_of", last_line_of)
    monkeypatch.setattr(testimony, "exit_after", lambda seconds: None)
    monkeypatch.setattr(testimony, "AdminClient", lambda *_, tls, **__: tls and nullcontext(client))
    testimony.main(1)
    client.request.assert_awaited_once()
