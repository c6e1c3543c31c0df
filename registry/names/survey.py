"""The registry as an operator sees it."""

from .registration import key_of
from .registry import Registry
from .replacements import Release


class NameSurvey:
    """Names include their namespace."""

    def __init__(self, registry: Registry) -> None:
        self._strong = registry._strong

    async def release(
        self, name: object, fence: int, *, force: bool = False, wait_s: float | None = None
    ) -> Release:
        """See `Replacements.release`."""
        return await self._strong.release(key_of(name), fence, force=force, wait_s=wait_s)
