"""What a `Durable` needs from its host, beyond what every object does. `hosting/activation.py` implements it."""

from typing import Any, Protocol

from quorate.durable.outbox.post import Post
from quorate.durable.reminders.shared_reminders import Reminders
from quorate.durable.stores.owned import Owned
from quorate.registry.objects.runtime import HostServices


class DurableHost(HostServices, Protocol):
    def states(self, fence: int) -> Owned: ...

    def reminders(self, fence: int) -> Reminders: ...

    async def meet_import(self, *order: Any) -> object: ...

    def has_checkpoint_since_marks(self) -> bool:
        """Whether the store shows that the object's checkpoint was made when the cluster already marked each copied one."""
        ...

    def had_states_before_checkpoint(self) -> bool:
        """Whether its singleton or partition had used states or reminders before the object's first checkpoint."""
        ...

    def post(self) -> Post: ...

    def has_later_node(self) -> bool: ...

    def become_dormant(self) -> bool: ...
