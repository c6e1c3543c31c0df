from datetime import datetime

from django.contrib.sessions.models import Session

import quorate


@quorate.every(2)
def clear_sessions(at: datetime) -> None:  # it may block, because it runs in a child process
    deleted, _ = Session.objects.filter(expire_date__lt=at).delete()
    print(f"cleared {deleted} sessions for {at:%X}", flush=True)
