"""Of several beats, one sends each task. `tests/docs/test_use_cases.py` freezes a real `celery beat`."""

import time
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import timedelta
from typing import Any

import pytest
from celery import Celery

import quorate
from quorate.integrations.celery import Scheduler

from .voter import COOKIE, voter

HOUR = timedelta(hours=1)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with voter(tmp_path_factory.mktemp("voter")) as name:
        yield name


@pytest.fixture
def cluster(node: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    monkeypatch.setenv("QUORATE_CLUSTER", node)
    monkeypatch.setenv("QUORATE_NAME", request.node.name)


class Beat(Scheduler):
    """Has one hourly task, and a clock that is ahead by `ahead`."""

    def __init__(self, ahead: timedelta = timedelta()) -> None:
        self.sent: list[str] = []
        self.ahead = ahead
        app = Celery("tests", broker="memory://", set_as_current=False)
        now = app.now
        app.now = lambda: now() + self.ahead
        app.conf.result_expires = None
        app.conf.beat_schedule = {"hourly": {"task": "report", "schedule": HOUR}}
        super().__init__(app)

    def send_task(self, name: str, *args: Any, **kwargs: Any) -> None:
        self.sent.append(name)

    def tick_until(self, condition: Callable[[], object]) -> None:
        while not condition():
            self.tick()
            time.sleep(0.005)

    def take_over(self) -> None:
        self.tick_until(lambda: self._tenure is not None and self._client.run(self._current()))
        self.tick()


@pytest.mark.long
def test_each_beat_continues_the_period_of_the_one_before(cluster: None) -> None:
    for start, due in [(0.0, 0), (0.6, 0), (1.2, 1), (1.8, 0), (9.0, 1)]:
        with closing(Beat(start * HOUR)) as beat:
            beat.take_over()
            beat.tick()
            assert beat.sent == ["report"] * due, start


@pytest.mark.long
def test_a_standby_sends_nothing(cluster: None) -> None:
    with closing(Beat()) as first:
        first.take_over()
        with closing(Beat()) as second:
            first.ahead = second.ahead = HOUR
            second.tick()
            first.tick()
            assert (first.sent, second.sent) == (["report"], [])
            first.close()
            second.take_over()
            assert second.sent == []


@pytest.mark.long
def test_a_beat_that_loses_the_name_during_a_tick_leaves_the_task_to_the_next_tenure(cluster: None) -> None:
    class Paused(Beat):
        def reserve(self, entry: Any) -> Any:
            if self._tenure is first:
                assert first is not None
                self._client.run(self._client.node.registry.unregister(first.claim))
            return super().reserve(entry)

    with closing(Paused()) as beat:
        beat.take_over()
        first, beat.ahead = beat._tenure, HOUR
        beat.tick()
        assert beat.sent == []
        beat.tick_until(lambda: beat.sent)


def test_a_beat_without_a_cluster_says_which_setting_it_needs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("QUORATE_CLUSTER", raising=False)
    with pytest.raises(quorate.ConfigError, match="set quorate_cluster"):
        Beat()


def test_the_banner_needs_no_cluster_and_settings_may_have_the_prefix_of_django() -> None:
    app = Celery("tests", set_as_current=False)
    assert Scheduler(app, lazy=True).info.endswith("celery-beat/tests")
    app = Celery("tests", set_as_current=False)
    app.config_from_object({"CELERY_QUORATE_NAME": "billing"}, namespace="CELERY")
    assert Scheduler(app, lazy=True).info.endswith("billing")


def test_creating_it_does_not_connect_because_beat_may_do_that_in_its_signal_handler(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("QUORATE_CLUSTER", "a@127.0.0.1:1")
    monkeypatch.setattr(
        "quorate.integrations.celery.connect", lambda *args, **options: pytest.fail("it connects")
    )
    Beat().close()
