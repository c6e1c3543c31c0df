"""Programs catch the errors of a store from `state_store` by the classes that it has always raised."""

import pytest
import redis

from quorate.durable.stores.address import state_store
from tests import servers
from tests.core.links.support import free_port
from tests.support import run


async def load(url):
    store = state_store(url)
    try:
        await store.load(b"owner", b"key")
    finally:
        await store.close()


@pytest.mark.parametrize("name", ["text", "text/states.db"])
def test_sqlite_raises_os_errors(name, tmp_path):
    (tmp_path / "text").write_text("no database" * 100)
    with pytest.raises(OSError, match=f"{name}: "):
        run(load(f"sqlite://{tmp_path}/{name}"))


def test_postgres_raises_a_connection_error():
    with pytest.raises(ConnectionError):
        run(load(f"postgresql://app@127.0.0.1:{free_port()}/app"))


@pytest.mark.long
@pytest.mark.parametrize(
    ("setting", "kind"), [("requirepass", redis.AuthenticationError), ("maxclients", redis.ConnectionError)]
)
def test_redis_raises_the_errors_of_its_client(setting, kind, tmp_path):
    with servers.redis(tmp_path, free_port()) as url, redis.Redis.from_url(url) as admin:
        admin.config_set(setting, 1)
        with pytest.raises(kind) as raised:
            run(load(url))
    assert type(raised.value).__name__ in repr(raised.value)
