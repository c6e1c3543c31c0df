"""The times of a cron expression in a time zone."""

from datetime import datetime, tzinfo
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError


def zone_of(name: str) -> tzinfo:
    """Raises `ValueError`."""
    try:
        return ZoneInfo(name)
    except (KeyError, ValueError):
        raise ValueError(f"unknown time zone {name!r}") from None


def check_expression(expression: str, zone: str) -> None:
    """Raise `ValueError` for an invalid expression or time zone."""
    try:
        time_after(expression, zone, 0.0)
    except (CronSimError, StopIteration) as error:
        raise ValueError(f"invalid cron expression {expression!r}: {error}") from None


def time_after(expression: str, zone: str, time: float) -> float:
    """The first time of the expression after `time`, in seconds since 1970."""
    # In the hour that is repeated when summer time ends, the first results may be those of its first half.
    found = CronSim(expression, datetime.fromtimestamp(time, zone_of(zone)))
    return next(at for one in found if (at := one.timestamp()) > time)
