"""A node with a short cookie runs only on loopback."""

import pytest

import quorate
from tests.support import run


def levels(caplog):
    return [record.levelname for record in caplog.records if "cookie" in record.getMessage()]


def test_on_loopback_it_is_a_warning(caplog):
    async def main():
        async with quorate.Node("a@127.0.0.1", cookie="s3cret") as node:
            await node.ready()

    run(main())
    assert levels(caplog) == ["WARNING"]


def test_beyond_loopback_it_is_refused():
    async def main():
        with pytest.raises(quorate.CookieError, match=r"would listen on 0\.0\.0\.0 .*openssl"):
            async with quorate.Node("a@127.0.0.1", cookie="s3cret", listen_host="0.0.0.0"):
                pass

    run(main())
