"""Raft: a log of commands that a majority of replicas agrees on. `Raft` is one replica, as a pure object.

It makes all decisions and has no side effects. Time is an argument, randomness is passed in, and whatever must be
written, sent or applied is returned by `ready()`. Its caller, the *shell*, carries that out. (etcd-io/raft and
rabbitmq/ra are divided in the same way.)

Duties of the shell, in order
=============================

1. Start: read term, vote, snapshot and log from disk, restore the state machine from the snapshot, and create
   `Raft(config, recovered, rng, now)`. The commit index is not on disk; the leader sends it.
2. After one or more of the calls below, call `ready(now)`. If it returns a `Ready`, in order:
   a. Write `hard_state`, then `snapshot` (which drops the log on disk), then `entries` (replacing what is there from
      their first index on), and start to make that durable. There is no need to wait: later Readies may be written
      behind it and share one sync.
   b. Send `messages` immediately. The core holds back those that depend on writes that are not durable.
   c. Restore the state machine from `snapshot`, if there is one; apply `committed`; call `applied(index)`.
   d. Serve each of `reads` once everything up to its index has been applied. Send `failed_reads` to another replica.
   e. Check whether a state machine can be restored from `offered`, and call `examined(offered, valid, now)`.
3. When everything up to a Ready's `write_seq` is durable, call `persisted(write_seq, now)`. If a write or a sync fails,
   never call it: discard the `Raft`. It has promised nothing that depends on the failed write.
4. Pass each message to `step(sender, message, now)`. `sender` is the peer as authenticated by the link. `decode` raises
   `ValueError` for invalid messages. Messages may be lost, duplicated, reordered and delayed. They do not name their
   group, so the shell must keep the messages of different groups apart.
5. Call `tick(now)` at `deadline()`, which any call may change. Call `unreachable(peer, now)` when a connection breaks.
6. From time to time, take a snapshot of the applied state, make it durable, and call `compact(snapshot)`. Only then
   remove entries from the log on disk, at most those before the snapshot.

Deviations from the paper and the dissertation
==============================================

"Paper": Ongaro and Ousterhout, In Search of an Understandable Consensus Algorithm (extended version).
"Dissertation": Ongaro, Consensus: Bridging Theory and Practice.

* A leader's message of an older term, whatever its type, is answered with an `AppendReply` of the newer term. A vote
  that is refused because a leader is alive is answered with a refusal (etcd is silent). So the sender learns sooner.
* A replica's own vote, and a leader's own entries, count when they are durable, not when they are made (dissertation
  10.2.1 does so for entries). Votes are requested when the new term is durable.
* A leader's messages carry a round number, which replies repeat. A reply confirms reads by its round. A refusal is
  ignored if its round is older than the last change in how the leader sends to that follower.
* A follower advances its commit index only as far as this leader's messages have verified its log in this term (paper,
  figure 2, limits it by the last new entry for AppendEntries only; here, the limit applies to heartbeats too). The
  reply to a heartbeat carries the follower's commit index, so that the leader notices when the log of a restarted
  follower has to be verified again.
* Stickiness to a leader (dissertation 4.2.3) applies to pre-votes and votes. It ends early for a replica whose
  connection to the leader broke (`unreachable`). Such replicas campaign in turns, in the order of their ids.
* CheckQuorum (dissertation 6.2) is continuous: a leader steps down as soon as the last replies of a quorum are an
  election timeout old. For its first replies, a new leader also waits as long as its votes took.
* A leader also steps down if the replies of a quorum keep taking too long on their way back, which the followers' clocks
  in the replies show. Otherwise, a node that reads slowly would lead without committing in time. If it has
  lagged before within `LAG_MEMORY` election timeouts, it stays: the cause may be a load that any leader would have.
* A message raises the term by at most `TERM_STEP_LIMIT`, and is dropped if it is more than `TERM_LEAD_LIMIT` ahead.
  Otherwise, one message with the highest possible term would prevent all further elections. A snapshot is dropped beyond
  `INDEX_LEAD_LIMIT`.
* After several terms without a leader, the election timeout grows up to fourfold, so that votes on slow disks arrive in time.
  It also grows when pre-votes arrive too late, as on a slow network.
* At the longest timeout, of two replicas whose pre-votes cross, one gives way, once per term: the one with the older log, or
  else the higher id. On a slow network, they would otherwise split the votes in about every second term.
* A leader steps down if its own disk completes nothing for `DISK_PATIENCE` election timeouts. It could commit with
  the disks of the others, but it applies only what is durable here. A replica whose term is not durable does not
  campaign.
* A replica whose own event loop is late waits longer for the others (`patience.py`), as leader and as follower.
* The random election timeout is drawn once for each term and each candidacy, not for every message.
* Conflict hints are those of etcd: the follower returns the last index whose term is not above the requested one.
* Snapshots are sent in chunks that carry index, term, size and checksum (paper, figure 13, has index and term). A
  snapshot is complete when its size is reached. A follower whose log has the snapshot's last entry takes the snapshot
  as proof that its log is committed up to there, and does not install it. Otherwise it drops its whole log.
* Voters change by joint consensus (paper, section 6), however few they are. A change begins only when those before it and
  those after it have just made an entry durable. Any leader that finds the joint configuration committed completes it.
* A leader that is no longer a voter lets the voter with the longest log campaign immediately.
* A new group begins with an entry that lists its voters (`bootstrap`), in a term without a leader.
* A leader sends a new commit index to its followers immediately, in a heartbeat that needs no reply, instead of with
  the next entries. It does not wait for their acknowledgements, since each limits the index to what it has verified.
* A follower acknowledges all messages that one sync covers with one reply.
* Leadership transfer: the target's vote requests say that the leader asked for the election. They are exempt from
  stickiness.
* Clients, sessions and exactly-once semantics (dissertation 6.3) are left to the state machine.
"""

from .membership import CONFIGURATION_MARK, NOBODY
from .messages import Message, decode, encode
from .types import (
    Change,
    Configuration,
    EntryBatch,
    HardState,
    NodeId,
    ProposalRefused,
    Recovered,
    Refusal,
    Role,
    Snapshot,
    SnapshotMeta,
    TermRun,
)
lazy from .config import SNAPSHOT_LIMIT_BYTES, RaftConfig
lazy from .core import BACKLOG_ENTRIES, Core
lazy from .journal import Stall
lazy from .raft import Raft
lazy from .ready import PeerProgress, PeerState, Proposal, Ready, Status

__all__ = [
    "BACKLOG_ENTRIES",
    "CONFIGURATION_MARK",
    "NOBODY",
    "SNAPSHOT_LIMIT_BYTES",
    "Change",
    "Configuration",
    "Core",
    "EntryBatch",
    "HardState",
    "Message",
    "NodeId",
    "PeerProgress",
    "PeerState",
    "Proposal",
    "ProposalRefused",
    "Raft",
    "RaftConfig",
    "Ready",
    "Recovered",
    "Refusal",
    "Role",
    "Snapshot",
    "SnapshotMeta",
    "Stall",
    "Status",
    "TermRun",
    "decode",
    "encode",
]
