"""A bug in the sharing of commits, and a probe that returns whether the library is right."""

import asyncio
from unittest.mock import patch

from quorate.core.scheduling.withheld import Withheld
from quorate.durable.objects.convoy import ConvoyCell


def read_before_its_commit():
    """A message that runs ahead and changes nothing replies immediately."""
    run = ConvoyCell._outcome_of

    def hasty(self, request):
        machine = self.server._quorate_runtime.journal.machine
        writes, outcome = machine.writes, run(self, request)
        if type(outcome) is Withheld and outcome._error is None and machine.writes == writes:
            request.reply(outcome.value)
            request.answered()
        return outcome

    return patch.object(ConvoyCell, "_outcome_of", hasty)


def a_read_waits_for_the_commit_that_it_has_seen():
    from tests.quorate.durable.transactions.support import Typed, on_bench
    from tests.quorate.durable.transactions.test_convoy import add, cents, queued

    replied = []

    @on_bench(Typed)
    async def main(bench):
        bench.database.down = True
        write, read = await queued(bench, add, cents)
        replied.append(read.done())
        bench.database.down = False
        await asyncio.gather(write, read)

    main()
    return replied == [False]
