"""Of several beats, one sends each task. `tests/docs/test_integrations.py` freezes a real `celery beat`."""

import time
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from celery import Celery
from celery.schedules import crontab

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

    def __init__(self, ahead: timedelta = timedelta(), schedule: object = HOUR) -> None:
        self.sent: list[str] = []
        self.ahead = ahead
        app = Celery("tests", broker="memory://", set_as_current=False)
        now = app.now
        app.now = lambda: now() + self.ahead
        app.conf.result_expires = None
        app.conf.beat_schedule = {"hourly": {"task": "report", "schedule": schedule}} if schedule else {}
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

    def jobs(self, command: str = "list") -> list[quorate.JobStatus]:
        return self._client.run(getattr(self._client.node.jobs, command)(self._name))


@pytest.mark.long
def test_an_entry_with_another_schedule_or_back_after_a_deploy_without_it_begins_anew(cluster: None) -> None:
    deploys = [
        (0, HOUR, 0),
        (3, 2 * HOUR, 0),
        (6, 2 * HOUR, 1),
        (7, None, 0),
        (12, 2 * HOUR, 0),
        (15, crontab(minute=0, hour="*/2", month_of_year="*"), 0),
    ]
    for start, schedule, due in deploys:
        with closing(Beat(start * HOUR, schedule)) as beat:
            beat.take_over()
            beat.tick()
            assert (len(beat.sent), len(beat.jobs())) == (due, bool(schedule)), start


@pytest.mark.long
def test_a_record_from_the_future_warns_and_operators_steer_the_entry(
    cluster: None, caplog: pytest.LogCaptureFixture
) -> None:
    with closing(Beat(9000 * HOUR)) as wrong:
        wrong.take_over()
    caplog.clear()
    with closing(Beat()) as beat:
        beat.take_over()
        beat.tick_until(lambda: "quorate jobs reset" in caplog.text)
        beat.jobs("reset")
        beat.tick_until(lambda: beat.jobs()[0].next_at < beat.app.now() + 2 * HOUR)
        beat.jobs("pause")
        beat.jobs("run_now")
        beat.tick_until(lambda: beat.sent)
        beat.ahead = 2 * HOUR
        beat.tick()
        [status] = beat.jobs()
        assert (len(beat.sent), status.state, status.last_result) == (1, "paused", "started")
        beat.jobs("resume")
        beat.tick_until(lambda: beat.jobs()[0].next_at > beat.app.now())
        beat.ahead, beat.sent = 4 * HOUR, None  # type: ignore[assignment]  # so that sending fails
        beat.tick_until(lambda: beat.jobs()[0].failed)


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


@pytest.mark.long
def test_a_time_beyond_the_starting_deadline_is_not_shown_as_the_next_one(cluster: None) -> None:
    schedule = crontab(minute=0, hour=(datetime.now(UTC).hour + 2) % 24)
    with closing(Beat(schedule=schedule)) as beat:
        beat.app.conf.beat_cron_starting_deadline = 60
        beat.take_over()
        first = beat.jobs()[0].next_at
        beat.ahead = 5 * HOUR  # as if it had hung
        beat.tick()
        following = beat.jobs()[0].next_at
        assert first and following and beat.sent == []
        assert round((following - first) / HOUR) == 24


@pytest.mark.long
def test_the_last_run_is_restored_in_the_zone_of_the_schedule(cluster: None) -> None:
    zone = ZoneInfo("America/New_York")
    for _ in range(2):
        with closing(Beat(schedule=crontab(minute=0, hour=7, nowfun=lambda: datetime.now(zone)))) as beat:
            beat.take_over()
            assert beat.data["hourly"].last_run_at.tzinfo is zone
