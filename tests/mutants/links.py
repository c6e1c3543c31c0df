"""Deliberate bugs in the shortcuts by which links write and read."""

from .mutant import Group, Mutant

_TEST = "test_writes.py::test_"

LINKS = Group(
    "links",
    "core",
    "tests/core/links",
    (),
    (
        Mutant(
            "a lone signal overtakes a batch",
            "lanes/signal_sender.py",
            "                self._lone_at = inf\n",
            "",
            first=_TEST + "a_signal_that_is_sent_during_a_read_does_not_overtake_a_queued_one",
        ),
        Mutant(
            "a lone signal overtakes a large one",
            "lanes/signal_sender.py",
            "        queue.add(signal)\n        self._lone_at = inf\n",
            "        queue.add(signal)\n",
            first=_TEST + "a_signal_in_a_dialogue_does_not_overtake_a_large_one",
        ),
        Mutant(
            "a lone signal ignores the cap on the rate",
            "lanes/signal_sender.py",
            "        self._lone_at = inf\n        self._cancel_timer()\n",
            "        self._cancel_timer()\n",
            first=_TEST + "a_dialogue_keeps_to_a_cap_on_the_rate",
        ),
        Mutant(
            "a lone signal leaves without the hybrid clock",
            "links/connection.py",
            "        if unstamped or ",
            "        if ",
            first=_TEST + "a_signal_in_a_dialogue_carries_the_hybrid_clock",
        ),
    ),
    only_first=True,
)
