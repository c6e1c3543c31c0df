"""How commands write an age."""

_UNITS = (("d", 86400), ("h", 3600), ("m", 60))


def age_text(seconds: float | None) -> str | None:
    """In the largest unit of which it has two, such as "90s" or "3h"."""
    if seconds is None:
        return None
    unit, length = next((one for one in _UNITS if seconds >= 2 * one[1]), ("s", 1))
    return f"{int(seconds // length)}{unit}"
