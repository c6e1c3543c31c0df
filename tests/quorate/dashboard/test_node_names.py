"""The short names of nodes."""

import pytest

from quorate.dashboard.node_names import node_called, short_names


@pytest.mark.parametrize(
    "names",
    [
        {"a@10.0.0.1:1": "a", "b@10.0.0.1:2": "b"},
        {"web@pod-0.svc:1": "pod-0", "web@pod-1.svc:1": "pod-1"},
        {"web@10.0.0.1:1": "10.0.0.1:1", "web@10.0.0.1:2": "10.0.0.1:2", "web@10.0.0.2:1": "10.0.0.2:1"},
        {"a@127.0.0.1:1": "a", "web@127.0.0.1:1": "web:1", "web@127.0.0.1:2": "web:2"},
        {"a@x.svc:1": "a", "web@x.svc:2": "web@x", "web@y.svc:2": "web@y"},
        {"a@x:1": "a", "web@x:2": "web@x:2", "web@x:3": "web@x:3", "web@y:2": "web@y:2"},
        {},
    ],
)
def test_the_nodes_of_one_application_are_named_alike(names: dict[str, str]) -> None:
    assert short_names(list(names)) == names


def test_a_node_is_found_by_any_part_that_only_it_has() -> None:
    names = short_names(["a@x.svc:1", "web@x.svc:2", "web@y.svc:2"])
    assert {node_called(text, names) for text in ("web@y.svc:2", "web@y", "y", "y.svc:2")} == {"web@y.svc:2"}
    assert {node_called(text, names) for text in ("", "web", "x", "z")} == {None}
