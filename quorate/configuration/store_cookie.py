"""The cookie of a node that has a database, and was given none."""

from quorate.consensus.engines.sql.port import HasCookieFile, Identity
from quorate.consensus.engines.sql.store import SqlStore
from quorate.core import Entropy
from quorate.core.authentication.cookie import Keys, keys_of


class StoreCookie:
    """SQLite has it in a private file. Raises `CookieError`.

    Nodes of 0.7.0 know only the cookie in the database, so that is valid too while one of them has a session.
    A reader of the database cannot open a session.
    """

    def __init__(self, store: SqlStore, identity: Identity, entropy: Entropy) -> None:
        self._store = store
        if isinstance(store.database, HasCookieFile):
            private = store.database.private_cookie(entropy)
            self._own, self._both = keys_of(private), keys_of([private, identity.cookie])
        else:  # on PostgreSQL, only a node without a port gets here
            self._own = self._both = keys_of(identity.cookie)

    def keys(self) -> Keys:
        """Those that are valid now."""
        all_know_it = all(one.terms and one.terms.cookie_file for one in self._store.peek_sessions())
        return self._own if all_know_it else self._both
