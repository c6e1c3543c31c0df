"""The address that a node without a name announces. Nothing here connects."""

import pytest

from quorate import Node
from quorate.configuration.name import own_name
from tests.support import run


@pytest.mark.parametrize(
    ("options", "warns"),
    [
        ({"store": "postgresql://localhost/app"}, True),
        ({"store": "postgresql:///app?host=/cloudsql/a:b:c"}, True),
        ({"store": "postgresql://localhost/app", "listen_host": "127.0.0.1"}, False),
        ({"store": "postgresql://localhost/app", "topology": "none"}, False),
        ({"store": "sqlite:///srv/quorate.db"}, False),
    ],
)
@pytest.mark.parametrize("in_pod", [True, False])
def test_a_proxy_in_a_pod_gets_a_warning(options, warns, in_pod, monkeypatch, caplog):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1" * in_pod)
    node = Node(cookie="the cookie of these tests", **options)
    run(own_name(node._settings, node.lowlevel.runtime))
    assert ("Set listen_host" in caplog.text) == (warns and in_pod)
