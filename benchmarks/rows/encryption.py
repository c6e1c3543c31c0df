"""What the encryption of links costs. On loopback it is off, so these rows turn it on."""

from dataclasses import replace

from benchmarks.harness import MACHINE, Round, Row
from benchmarks.site import Site

from . import messages, names

CLEAR = "in clear text"


def _cost(row: Row) -> Row:
    """The first figure of another row, with encrypted links."""

    async def encrypted(site: Site) -> Round:
        return await row.ours(await site.stack.enter_async_context(Site(replace(site.size, encrypted=True))))

    figure = row.figures[0]
    return Row(
        f"{row.name}-encrypted",
        [replace(figure, title=f"{figure.title}, encrypted", target=None)],
        f"As `{row.name}`, but the links are encrypted, as they are between machines. {MACHINE}.",
        encrypted,
        {CLEAR: row.ours},
        rounds=row.rounds,
        stands_alone=True,
    )


def rows() -> list[Row]:
    others = (*names.rows(), *messages.remote_rows())
    return [_cost(row) for row in others if row.name in ("register", "singleton-call")]
