"""The transactions of `tables.py`, through SQLAlchemy's ORM."""

from benchmarks.bank import Bank
from benchmarks.worker import Host

from .tables import POOL, reader


async def with_sessions(host: Host, url: str, clients: int) -> None:
    # Quorate's workers import this module too, and their memory is measured.
    from sqlalchemy import select
    from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
    from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

    class Base(DeclarativeBase):
        pass

    class Account(Base):
        __tablename__ = "accounts"
        id: Mapped[int] = mapped_column(primary_key=True)
        balance: Mapped[int]

    engine = create_async_engine(
        url.replace(":", "+asyncpg:", 1), pool_size=min(POOL, clients), max_overflow=0
    )
    sessions = async_sessionmaker(engine, expire_on_commit=False)

    async def add(key: int) -> None:
        async with sessions.begin() as session:
            account = await session.get_one(Account, key, with_for_update=True)
            account.balance += 1

    async def pay(key: int, to: int) -> None:
        both = select(Account).where(Account.id.in_([key, to])).order_by(Account.id).with_for_update()
        async with sessions.begin() as session:
            for account in await session.scalars(both):
                account.balance += -1 if account.id == key else 1

    host.kept["bank"] = Bank(await reader(url), add, pay)
