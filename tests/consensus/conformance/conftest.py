from tests.consensus.engines.sql.engine import postgres

__all__ = ["postgres"]
