from dataclasses import dataclass
from datetime import datetime

from django.conf import settings
from django.contrib.sessions.models import Session

import quorate


@quorate.every(2)
def clear_sessions(at: datetime) -> None:  # it may block, because it runs in a child process
    deleted, _ = Session.objects.filter(expire_date__lt=at).delete()
    print(f"cleared {deleted} sessions for {at:%X}", flush=True)


@dataclass
class Count:
    n: int = 0


class Visits(quorate.Durable[Count]):
    def add(self) -> int:
        self.state.n += 1
        return self.state.n


cluster = quorate.start(exports=[clear_sessions, Visits], store=settings.QUORATE_STORE)
