"""Deliberate bugs in processes: in signals and mailboxes, here and across nodes. Those in calls: `inline_calls.py`."""

from .inline_calls import INLINE_CALLS
from .mutant import Group, Mutant

_MODEL = "distribution/test_signal_model.py::test_"
ONE = _MODEL + "on_one_node_each_step_has_the_outcome_that_the_rules_say[simulation]"
ONE_AT_ONCE = _MODEL + "on_one_node_what_happens_at_once_is_explained_by_an_order_of_signals[simulation]"
NET = _MODEL + "across_nodes_each_step_has_the_outcome_that_the_rules_say"
NET_AT_ONCE = _MODEL + "across_nodes_what_happens_at_once_is_explained_by_an_order_of_signals"
PAIR = _MODEL + "what_two_processes_on_two_nodes_send_each_other_arrives_in_the_order_sent"
LINKS = _MODEL + "links_made_and_undone_at_both_ends_at_once_are_the_same_at_both_ends_in_the_end"
CUT = _MODEL + (
    "across_links_that_are_lost_and_made_again_what_happens_is_explained_by_an_order_of_signals[simulation]"
)

SIGNALS = (
    Mutant(
        "unlink leaves the other's side",
        "processes/kernel.py",
        "            other.links.pop(cell.pid, None)\n",
        "            pass\n",
        first=NET_AT_ONCE,
    ),
    Mutant(
        "unlink leaves the own side",
        "processes/kernel.py",
        "        del cell.links[target]\n        if not self.is_here",
        "        if not self.is_here",
        first=LINKS,
    ),
    Mutant(
        "Down twice",
        "processes/cell.py",
        "            self.accept(down)\n",
        "            self.accept(down)\n            self.accept(down)\n",
        first=ONE,
    ),
    Mutant(
        "name freed after Down",
        "processes/kernel.py",
        "        if cell.name is not None or cell.aliases:\n",
        "        for ref, on_down in (cell.monitored_by or {}).items():\n"
        "            self.signal(on_down, Down(ref, cell.pid, cell.reason))\n"
        "        cell.monitored_by = None\n"
        "        if cell.name is not None or cell.aliases:\n",
        first=ONE_AT_ONCE,
    ),
    Mutant(
        "a caller is told of a crash before the end",
        "servers/outcomes.py",
        "Outcome(crash, after_exit=True, ",
        "Outcome(crash, ",
        first="servers/test_gen_server_life.py::test_who_is_told_that_a_server_has_ended_finds_its_name_free_and_all_of_it_closed"
        "[simulation-here-True-crash-RemoteError]",
    ),
    Mutant(
        "a caller is told before the end that it breaks off the call",
        "servers/outcomes.py",
        "Outcome(stopped, after_exit=where.exiting, crashed=not cancelled)",
        "Outcome(stopped, crashed=not cancelled)",
        first="servers/test_gen_server_life.py::test_so_does_who_waits_for_a_call_that_is_broken_off_by_its_end"
        "[simulation-here-Closing-wait_beside-crash]",
    ),
    Mutant(
        "Down overtakes the answer",
        "processes/kernel.py",
        "        for reply in replies:\n",
        "        for ref, on_down in (cell.monitored_by or {}).items():\n"
        "            self.signal(on_down, Down(ref, cell.pid, cell.reason))\n"
        "        cell.monitored_by = None\n"
        "        for reply in replies:\n",
        first="servers/test_gen_server_life.py::test_who_hears_of_the_end_of_a_server_has_had_its_answer_before[simulation-here]",
    ),
    Mutant(
        "kill through a link cannot be trapped",
        "processes/exits.py",
        "if not linked and is_reason(reason, KILL)",
        "if is_reason(reason, KILL)",
        first="processes/test_exits.py::test_a_kill_that_arrives_through_a_link_is_unchanged_and_can_be_trapped",
    ),
    Mutant(
        "an explicit kill can be trapped",
        "processes/exits.py",
        "    if not linked and is_reason(reason, KILL):\n",
        "    if not linked and not trapping and is_reason(reason, KILL):\n",
        first=ONE,
    ),
    Mutant(
        "kill is told as kill",
        "processes/exits.py",
        "return ExitAction.EXITS, KILLED",
        "return ExitAction.EXITS, KILL",
        first=ONE_AT_ONCE,
    ),
    Mutant(
        "normal kills",
        "processes/exits.py",
        "    if is_reason(reason, NORMAL) and not own:\n        return ExitAction.IGNORED, reason\n",
        "",
        first=ONE,
    ),
    Mutant(
        "an exit of oneself with the reason normal is ignored",
        "processes/exits.py",
        "if is_reason(reason, NORMAL) and not own:",
        "if is_reason(reason, NORMAL):",
        first=NET_AT_ONCE,
    ),
    Mutant(
        "normal is not delivered to who traps",
        "processes/exits.py",
        "    if trapping:\n",
        "    if trapping and not is_reason(reason, NORMAL):\n",
        first=ONE_AT_ONCE,
    ),
    Mutant(
        "links are not bidirectional here",
        "processes/kernel.py",
        "            self.add_link(other, cell.pid)\n",
        "            pass\n",
        first=ONE_AT_ONCE,
    ),
    Mutant(
        "links are not bidirectional across nodes",
        "distribution/incoming.py",
        "        self._kernel.add_link(cell, peer.pid(source))\n",
        "",
        first=LINKS,
    ),
    Mutant(
        "a fired link stays",
        "processes/cell.py",
        "            del self.links[source]\n",
        "",
        first=ONE,
    ),
    Mutant(
        "exits of links that are no more are taken",
        "processes/cell.py",
        "            if self.links is None or source not in self.links:\n"
        "                return  # it has been unlinked in the meantime\n"
        "            del self.links[source]\n",
        "            (self.links or {}).pop(source, None)\n",
        first="processes/test_exits.py::test_an_exit_signal_that_crosses_an_unlink_is_ignored",
    ),
    Mutant(
        "a link to the dead is silent",
        "processes/kernel.py",
        "            self.held_exits.tell(target, self.signal, self.emit_exit, target, cell.pid, NOPROC, True)\n",
        "            pass\n",
        first=ONE_AT_ONCE,
    ),
    Mutant(
        "a link to the dead of another node is silent",
        "distribution/incoming.py",
        "            self._tell_missing(peer, to, creation, source, signal)\n",
        "",
        first=PAIR,
    ),
    Mutant(
        "an unlink is not acknowledged",
        "distribution/incoming.py",
        "        peer.post(to, source, [signals.UNLINKED, to, source, peer.creation, number])\n",
        "",
        first=LINKS,
    ),
    Mutant(
        "a link that crosses an unlink is made",
        "distribution/incoming.py",
        "        if pair in peer.unlinking:\n            return  # it crossed this node's UNLINK, which removes the link there\n",
        "",
        first=LINKS,
    ),
    Mutant(
        "a new link does not forget the unlink",
        "distribution/remote.py",
        "        peer.unlinking.pop(pair, None)\n        peer.links[pair]",
        "        peer.links[pair]",
        first="processes/test_exits.py::test_links_that_cross_an_unlink_end_the_same_on_both_sides[simulation]",
    ),
    Mutant(
        "any acknowledgement of an unlink will do",
        "distribution/incoming.py",
        "if peer.unlinking.get((to, source)) == number:",
        "if (to, source) in peer.unlinking:",
        first="processes/test_exits.py::test_the_acknowledgement_of_an_earlier_unlink_does_not_end_a_later_one[simulation]",
    ),
    Mutant(
        "an unlink across nodes is not told",
        "distribution/remote.py",
        "            peer.post(*pair, [signals.UNLINK, *pair, target.creation, number])\n",
        "            del peer.unlinking[pair]\n",
        first=LINKS,
    ),
    Mutant(
        "demonitor without flush removes the Down",
        "processes/kernel.py",
        "elif flush and cell.mailbox",
        "elif cell.mailbox",
        first=NET,
    ),
    Mutant(
        "flush removes nothing",
        "processes/kernel.py",
        "elif flush and cell.mailbox",
        "elif False and cell.mailbox",
        first="processes/test_exits.py::test_demonitor_with_flush_removes_a_down_that_is_in_the_mailbox",
    ),
    Mutant(
        "flush removes another Down",
        "processes/kernel.py",
        "if type(message) is not Down or message.ref != ref]",
        "if type(message) is not Down]",
        first="processes/test_exits.py::test_demonitor_with_flush_leaves_the_down_of_another_monitor",
    ),
    Mutant(
        "demonitor across nodes forgets nothing",
        "distribution/remote.py",
        "peer.monitors.pop(ref.id, None)",
        "peer.monitors.get(ref.id)",
        first=NET,
    ),
    Mutant(
        "demonitor across nodes is not told",
        "distribution/remote.py",
        "            peer.post(known[3], target.serial, [signals.DEMONITOR, ref.id])\n",
        "            pass\n",
        first=NET,
    ),
    Mutant(
        "demonitor leaves the watcher",
        "processes/kernel.py",
        "            cell.monitored_by.pop(ref, None)\n\n    # -- nodes",
        "            pass\n\n    # -- nodes",
        first=ONE,
    ),
    Mutant(
        "a Down that was on its way comes after demonitor",
        "processes/cell.py",
        "        if self.monitors is not None and self.monitors.pop(down.ref, None) is not None:\n            self.accept(down)\n",
        "        if self.monitors is not None:\n            self.monitors.pop(down.ref, None)\n        self.accept(down)\n",
        first="processes/test_exits.py::test_a_down_that_is_on_its_way_is_not_heard_after_demonitor[simulation-here]",
    ),
    Mutant(
        "monitors of one process do not stack",
        "processes/kernel.py",
        "            cell.monitors[ref] = target\n",
        "            if target in cell.monitors.values():\n"
        "                return ref\n"
        "            cell.monitors[ref] = target\n",
        first=NET_AT_ONCE,
    ),
    Mutant(
        "the dead keep their monitors",
        "processes/kernel.py",
        "            self.release(ref, target)\n            yield",
        "            yield",
        first=ONE,
    ),
    Mutant(
        "a Down across nodes says noproc",
        "distribution/incoming.py",
        "self._codec.encode_reason(down.reason)",
        "self._codec.encode(NOPROC)",
        first="distribution/test_remote.py::test_links_and_monitors_work_across_a_name_and_a_ref_that_travelled",
    ),
    Mutant(
        "a message overtakes an exit",
        "distribution/incoming.py",
        "self._kernel.signal(self._kernel.emit_exit,",
        "self._kernel.loop.call_soon(self._kernel.emit_exit,",
        first=PAIR,
    ),
    Mutant(
        "a later message is put first",
        "processes/body_cell.py",
        "                self.mailbox.append(message)",
        "                self.mailbox.appendleft(message)",
        first=PAIR,
    ),
    Mutant(
        "nobody is woken",
        "processes/body_cell.py",
        "            if self._waiter is not None and not self._waiter.done():\n                self._wake()\n\n    def hold_messages",
        "\n    def hold_messages",
        first=ONE,
    ),
    Mutant(
        "a receive begins again behind what came",
        "processes/body_cell.py",
        "        seen += 1\n    return None, seen",
        "        seen += 1\n    return None, seen + 1",
        first="processes/test_process.py::test_a_receive_that_waits_takes_the_message_right_behind_one_that_did_not_match",
    ),
    Mutant(
        "what does not match is dropped",
        "processes/body_cell.py",
        "            del queue[seen]\n",
        "            del queue[seen]\n            seen and queue.popleft()\n",
        first=PAIR,
    ),
    Mutant(
        "a lost link is not told to links",
        "distribution/remote.py",
        "            self.kernel.signal(self.kernel.emit_exit, peer.pid(theirs), here, NOCONNECTION, True)\n",
        "            pass\n",
        first=CUT,
    ),
    Mutant(
        "a lost link is not told to monitors",
        "distribution/remote.py",
        "            self.kernel.signal(on_down, Down(ref, target, NOCONNECTION))\n",
        "            pass\n",
        first=CUT,
    ),
    Mutant(
        "a lost link forgets no monitors",
        "distribution/remote.py",
        "                cell.monitored_by.pop(peer.monitor_ref(number), None)\n            yield",
        "                pass\n            yield",
        first=CUT,
    ),
    Mutant(
        "a link where nodes are not linked is silent",
        "distribution/remote.py",
        "            self.kernel.signal(self.kernel.emit_exit, target, source, gone, True)\n",
        "",
        first=CUT,
    ),
    Mutant(
        "a monitor where nodes are not linked says noproc",
        "distribution/remote.py",
        "            self.kernel.answer_soon(on_down, Down(ref, target, gone))",
        "            self.kernel.answer_soon(on_down, Down(ref, target, NOPROC))",
        first=CUT,
    ),
    Mutant(
        "an exit across nodes is always a link's",
        "distribution/remote.py",
        "target.creation, int(linked), body]",
        "target.creation, 1, body]",
        first=PAIR,
    ),
    Mutant(
        "an exit of a link across nodes stays in the books",
        "distribution/incoming.py",
        "        if linked:\n            peer.links.pop((to, source), None)\n",
        "",
        first=PAIR,
    ),
    Mutant(
        "a kill of one who is ending is ignored",
        "processes/cell.py",
        "        self.killed = True\n",
        "        return\n",
        first="processes/test_process_life.py::test_a_kill_during_a_slow_end_hastens_it_and_leaves_the_reason[simulation]",
    ),
    Mutant(
        "a later kill changes the reason",
        "processes/cell.py",
        "        if not self.decided:\n            self.reason = KILLED",
        "        self.reason = KILLED",
        first="processes/test_process_life.py::test_a_kill_during_a_slow_end_hastens_it_and_leaves_the_reason[simulation]",
    ),
    Mutant(
        "a name of the dead stays",
        "processes/local_names.py",
        "            self.by_name.pop(cell.name, None)\n",
        "            pass\n",
        first=ONE_AT_ONCE,
    ),
    Mutant(
        "spawn_link does not link",
        "processes/process.py",
        "        self._cell.kernel.link(child, self._cell.pid)\n",
        "",
        first=ONE_AT_ONCE,
    ),
)

ANSWERS = (
    Mutant(
        "a copy taken for a reply in the middle of another message",
        "servers/server_cell.py",
        "copier.renew(self._current is NOTHING or self._current is request)",
        "copier.renew(True)",
        first="../contract/test_copy.py::test_a_reentrant_call_that_ends_inside_a_failing_message_is_undone_with_it",
    ),
    Mutant(
        "a copy taken after a crash",
        "servers/server_cell.py",
        "        if outcome.after_exit or outcome.crashed:\n            self._spoil_copy()\n",
        "",
        first="../contract/test_copy.py::test_a_failed_message_changes_nothing_and_takes_nothing_along[raft-bug]",
    ),
    Mutant(
        "a reply that changes while it waits for its copy",
        "servers/server_cell.py",
        "send = partial(self.as_sender, self._send, caller, detached(self.kernel, value), error)",
        "send = partial(self.as_sender, self._send, caller, value, error)",
        first="../contract/test_copy.py::test_queued_messages_share_a_write_and_keep_their_own_replies",
    ),
    Mutant(
        "an answer sent through a closed gate",
        "servers/server_cell.py",
        "if self.gate is None or (verdict := self.gate.check()) is True:",
        "if self.gate is None or isinstance(verdict := self.gate.check(), bool):",
        first="../contract/test_copy.py::test_no_reply_leaves_after_the_lease[raft-0-store]",
    ),
)

PROCESSES = Group("processes", "core", "tests/core", (), SIGNALS + ANSWERS + INLINE_CALLS)
