#!/usr/bin/env python3
"""Plants bugs in copies of the sources, each against a rule that prevents a loss or a standstill.

    mutants.py FILE OUT     write a copy of a source file with its bugs, which `sim_mutants --mutant N` switches on
    mutants.py --check      report each row whose text is not in its file exactly once

The product has no trace of them. Each bug replaces a piece of text that must be in the file exactly once, however it is
broken into lines. So a change of the code that moves a rule fails `make lint`, and the row here has to follow.

Any change of the product changes the course of every seed. So a bug belongs here only if a few hundred seeds find it. A
rule that fewer seeds reach needs a unit test instead.
"""

import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

VOTERS = "plugins/metadata_raft/voters.c"
RESTORED = "plugins/metadata_raft/restored.c"
MESSAGES = "plugins/metadata_raft/message.c"
ISR = "plugins/replication_isr/leader.c"
ROLES = "broker/partition/replication_ops.c"
LOG_CHANGE = "broker/partition/log/change.c"
READERS = "broker/partition/readers.c"
ROLE = "broker/partition/role.c"
ELECTIONS = "broker/catalog/elections.c"
NODES = "broker/catalog/nodes.c"
REPAIR = "broker/cluster/repair.c"
PLAN = "broker/catalog/repair_plan.c"
TIMERS = "broker/catalog/replica_timers.c"
FORWARD = "broker/gateway/forward.c"
GATEWAY_PUBLISH = "broker/gateway/publish.c"
GATEWAY_READ = "broker/gateway/read.c"
SCHEMAS_TOPIC = "plugins/schema_registry/topic.c"
RESTART = "broker/cluster/log_election.c"
SEQUENCES = "broker/partition/producers/idempotence.c"
ASSIGN = "broker/groups/state/assign.c"
GROUPS = "broker/groups/lag/offset_reset.c"
STATE_TOPIC = "broker/coordinator/writer.c"
LOAD = "broker/coordinator/replay.c"
QUEUE_STORE = "broker/groups/queue_store.c"
QUEUE_STATE = "broker/queues/state.c"
QUEUE_RECORDS = "broker/queues/records.c"
DELIVERY = "broker/queues/delivery.c"
PEER = "lib/peer/connection.c"
RETENTION = "broker/partition/retention.c"
CONTROLLER = "broker/cluster/controller.c"
IMPAIRMENT = "broker/cluster/impairment.c"
WATCHDOG = "broker/cluster/watchdog.c"
HANDOVER = "broker/recovery/handover.c"
FAILURE = "broker/partition/lifecycle/replica_failure.c"
RULES = "broker/transactions/state_machine.c"
SHARD = "broker/transactions/shard.c"
MARKERS = "broker/transactions/markers.c"
VERIFICATION = "broker/partition/transactions/verification.c"
ACKS = "broker/partition/acks.c"
STABLE = "broker/partition/transactions/last_stable.c"
FILTER = "broker/compaction/filter.c"
PRODUCERS = "broker/partition/producers/producer_state.c"
REMOTE = "broker/partition/remote/remote.c"
BASE = "broker/partition/remote/remote_state.c"
EPOCHS = "broker/partition/log/epochs.c"
COMMITS = "broker/catalog/remote_logs.c"
PUBLISH = "broker/tiering/publish.c"
UPLOAD = "broker/tiering/upload.c"
SWEEP = "broker/tiering/gc.c"
TIERING = "broker/tiering/tiering.c"
MOVE = "broker/storage_moves/move.c"
HEARTBEAT = "broker/groups/consumer_heartbeat.c"
APPEND = "broker/partition/append.c"
DISKSPACE = "broker/limits/diskspace.c"

# Number, file, text, replacement; the comment names the rule that is broken.
MUTANTS = [
    # The high watermark is the smallest end in the ISR.
    (
        1,
        ISR,
        "if (counts || (r->almost_in_sync && known)) {",
        "if (!MUTANT(1) && (counts || (r->almost_in_sync && known))) {",
    ),
    # While a change of the ISR is pending, the old members count.
    (
        2,
        ISR,
        "bool counts = r->in_isr || (part->next_count > 0 && r->in_next);",
        "bool counts = MUTANT(2) && part->next_count > 0 ? r->in_next : r->in_isr || (part->next_count > 0 && r->in_next);",
    ),
    # A replica joins when it has reached the high watermark and the end that the log had at the takeover.
    (
        4,
        ISR,
        "end >= part->high_watermark && end >= part->takeover_end",
        "(MUTANT(4) || (end >= part->high_watermark && end >= part->takeover_end))",
    ),
    # A leader compares the epoch before the position of a replica with its own log.
    (5, ROLES, "if (!diverges) {", "if (!diverges || MUTANT(5)) {"),
    # A node with another disk leaves every ISR and list of eligible replicas.
    (6, NODES, "start.unknown = old != NULL;", "start.unknown = old != NULL && !MUTANT(6);"),
    (
        6,
        NODES,
        "&& may_be_snapshot(start->c) &&",
        "&& may_be_snapshot(start->c) && (start->same_disk || !MUTANT(6)) &&",
    ),
    # Each election raises the leader epoch.
    (8, ELECTIONS, "if (p->leader_epoch < INT32_MAX) {", "if (p->leader_epoch < INT32_MAX && !MUTANT(8)) {"),
    # The high watermark moves only while the ISR has min.insync.replicas members.
    (9, ISR, "int64_t min = part->min_insync;", "int64_t min = MUTANT(9) ? 1 : part->min_insync;"),
    # Only a replica that leaves too small an ISR is eligible, and only until the ISR is large enough again.
    (
        10,
        ELECTIONS,
        "if (count_of(p->isr) < rules->min_insync) {",
        "if (count_of(p->isr) < rules->min_insync || MUTANT(10)) {",
    ),
    (
        10,
        ELECTIONS,
        "if (p->leader >= 0 && count_of(p->isr) >= p->min_insync) {",
        "if (p->leader >= 0 && count_of(p->isr) >= p->min_insync && !MUTANT(10)) {",
    ),
    # A new leader tells no high watermark before each member of the ISR has stated its position.
    (11, ISR, "if (counts && !known) {", "if (counts && !known && !MUTANT(11)) {"),
    # A follower cuts what its leader has not.
    (
        13,
        LOG_CHANGE,
        "rc = log->vt->truncate(log->store, offset, err);",
        "rc = MUTANT(13) && change->reason == BROKER_CHANGE_LEADER ? STI_OK : log->vt->truncate(log->store, offset, err);",
    ),
    # All replicas remember the same producers, and take no batch twice.
    (
        14,
        SEQUENCES,
        "if (has_sequence && !batch->replicated",
        "if (has_sequence && !batch->replicated && !MUTANT(14)",
    ),
    # A leader that is replaced does not acknowledge what it has written.
    (
        15,
        ROLE,
        "fail_with_leader_hint(written, role, &err);",
        "err.code = MUTANT(15) ? STI_OK : err.code;\n    fail_with_leader_hint(written, role, &err);",
    ),
    # A member of a consumer group commits offsets of its own partitions only.
    (
        16,
        ASSIGN,
        "return partition->assignee == member && epoch >= partition->assign_epoch;",
        "return MUTANT(16) || (partition->assignee == member && epoch >= partition->assign_epoch);",
    ),
    # A commit is acknowledged when all in-sync replicas have it.
    (17, STATE_TOPIC, ".acks = STI_ACKS_QUORUM,", ".acks = MUTANT(17) ? STI_ACKS_LEADER : STI_ACKS_QUORUM,"),
    # The next coordinator of a group reads the log to its end.
    (
        18,
        LOAD,
        "replay->end = snapshot.high_watermark;",
        "replay->end = snapshot.high_watermark - (MUTANT(18) && snapshot.high_watermark > 0);",
    ),
    # And it waits until it knows what is safe of that log.
    (
        19,
        LOAD,
        "!snapshot.high_known || snapshot.high_watermark < replay->awaited ||",
        "(!MUTANT(19) && (!snapshot.high_known || snapshot.high_watermark < replay->awaited)) ||",
    ),
    # Where a group begins is decided once.
    (
        20,
        GROUPS,
        "topic->ready = is_started(topic, &all) || topic->ready;",
        "topic->ready = (is_started(topic, &all) && !MUTANT(20)) || topic->ready;",
    ),
    # A dead voter is removed before its replacement gets a vote.
    (21, VOTERS, "survey) || has_dead_voter(quorum)", "survey) || (has_dead_voter(quorum) && !MUTANT(21))"),
    # A restored member asks enough voters that one of them has every committed entry.
    (22, RESTORED, "if (reported < needed) {", "if (reported < (MUTANT(22) ? 1 : needed)) {"),
    # A member that hears of a start that it has forgotten is a copy.
    (23, RESTORED, "if (number > quorum->starts.previous &&", "if (!MUTANT(23) && number > quorum->starts.previous &&"),
    # A leader forgets the acknowledgements of a follower that has lost entries.
    (24, MESSAGES, "if (result->rejected == 0 ||", "if (MUTANT(24) || result->rejected == 0 ||"),
    # A replica whose node has crashed leads only after the logs were compared.
    (25, NODES, "p->restarted |= 1u << replica;", "p->restarted |= MUTANT(25) ? 0 : 1u << replica;"),
    # After `cluster recover` every replica is doubtful.
    (26, NODES, "start.recovered = image->recovered;", "start.recovered = !MUTANT(26) && image->recovered;"),
    # The log of one restarted replica proves nothing.
    (27, RESTART, "(complete & online) >= 2", "(complete & online) >= (MUTANT(27) ? 1 : 2)"),
    # The longest log leads after a restart.
    (
        28,
        RESTART,
        "candidate_compare(p, &ends[i], &ends[best]) > 0",
        "(!MUTANT(28) && candidate_compare(p, &ends[i], &ends[best]) > 0)",
    ),
    # A replica that is older than the removal of tombstones copies the log again. This bug needs --tombstones.
    (29, LOG_CHANGE, "bool stale = behind &&", "bool stale = !MUTANT(29) && behind &&"),
    # The following need --deletions. A call times out only when nothing arrives.
    (33, PEER, "uint64_t arriving_us = c->phase == UP ?", "uint64_t arriving_us = c->phase == UP && !MUTANT(33) ?"),
    # A deletion is confirmed when the in-sync replicas have it.
    (34, RETENTION, "if (start == 0 ||", "if (MUTANT(34) || start == 0 ||"),
    # A log that diverges below the leader's start begins again there.
    (36, ROLES, "bool restarts = keeps_nothing(", "bool restarts = !MUTANT(36) && keeps_nothing("),
    # A refused connection does not prove that a node leads nothing. This bug and the next seven need --gray.
    (
        37,
        CONTROLLER,
        "return not_ahead ? member->responded_us : 0;",
        "return MUTANT(37) && member->refused ? sti_now_us(member->broker->host) : not_ahead ? member->responded_us : 0;",
    ),
    # A node whose disk hangs is fenced.
    (38, CONTROLLER, "member->stalled = response->stalled;", "member->stalled = response->stalled && !MUTANT(38);"),
    # A leader without followers gives its partition to eligible replicas only.
    (
        39,
        HANDOVER,
        ".successors = up & p->eligible & ~p->restarted}",
        ".successors = MUTANT(39) ? up : up & p->eligible & ~p->restarted}",
    ),
    # And it does not keep the partition.
    (40, HANDOVER, "bool helps = handover.successors != 0", "bool helps = !MUTANT(40) && handover.successors != 0"),
    # Nodes that hang together are not fenced.
    (41, IMPAIRMENT, "(hanging == 1 ||", "(MUTANT(41) || hanging == 1 ||"),
    # A leader that has handed over counts as impaired until its followers reach it.
    (42, WATCHDOG, "&& !reached_by_all)", "&& !reached_by_all && !MUTANT(42))"),
    # No partition is handed to followers that hang.
    (43, WATCHDOG, "!around.broker_hangs", "MUTANT(43) || !around.broker_hangs"),
    # A stalled controller does not resign at every check.
    (44, WATCHDOG, "around.other_healthy &&", "(MUTANT(44) || around.other_healthy) &&"),
    (44, WATCHDOG, "if (now < backoff->until_us) {", "if (now < backoff->until_us && !MUTANT(44)) {"),
    # The following need --transactions. No marker is sent before the decision is stored.
    (70, MARKERS, "|| list_is_linked(&txn->unstored)) {", "|| (list_is_linked(&txn->unstored) && !MUTANT(70))) {"),
    (
        70,
        SHARD,
        "STI_ASSERT(rc == TXN_BLOCKED ||",
        "if (MUTANT(70) && txn != NULL) { txn_send_markers(shard, txn); } STI_ASSERT(rc == TXN_BLOCKED ||",
    ),
    # Each partition of a transaction is stored before it gets a batch.
    (
        71,
        RULES,
        "coordinator_schedule(&shard->base, txn->due_us); }",
        "coordinator_schedule(&shard->base, txn->due_us); } else if (MUTANT(71)) { return STI_OK; }",
    ),
    # The next transaction begins when all markers are acknowledged.
    (
        72,
        MARKERS,
        "delivery->entries[i].written ? TXN_MARKER_WRITTEN",
        "delivery->entries[i].written || MUTANT(72) ? TXN_MARKER_WRITTEN",
    ),
    # A marker must name the number of the open transaction.
    (73, VERIFICATION, "if (is_open && entry->number", "if (is_open && !MUTANT(73) && entry->number"),
    # A marker cancels the question of its producer.
    (
        75,
        VERIFICATION,
        "if (has_delayed(part, entry)) {",
        "if (has_delayed(part, entry) && MUTANT(75)) { return STI_OK; } if (has_delayed(part, entry)) {",
    ),
    # A leader asks about the open transactions of its log.
    (
        76,
        VERIFICATION,
        "if (is_due &&",
        "if (MUTANT(76)) { return; } if (is_due &&",
    ),
    # While the ISR has one member, batches are synced. So are markers.
    (
        77,
        ACKS,
        "part->isr_count_min == 1 &&",
        "!MUTANT((batch->header.attributes & STI_BATCH_CONTROL) == 0 ? 77 : 78) && part->isr_count_min == 1 &&",
    ),
    # A producer with an open transaction is not evicted.
    (80, PRODUCERS, "age)->pinned) {", "age)->pinned && !MUTANT(80)) {"),
    # Without the state of the producers, the last stable offset is not known.
    (81, STABLE, "if (!part->transactions.known) {", "if (!part->transactions.known && !MUTANT(81)) {"),
    # In the old protocol, an END on another connection must be repeated.
    (
        83,
        RULES,
        "if (keeps_epoch(call) && !broker_caller_admit(",
        "if (keeps_epoch(call) && !MUTANT(83) && !broker_caller_admit(",
    ),
    # An aborted transaction is listed before its marker can be read. Here it is listed with the next batch.
    (
        84,
        STABLE,
        "int64_t end = collect(&part->transactions.index.aborted, MAX(from, marker_min), to, out);",
        "struct txnindex_spans listed = part->transactions.index.aborted;"
        "listed.count -= MUTANT(84) && listed.count > 0 && listed.spans[listed.count - 1].last + 1 == part->append.next_offset;"
        "int64_t end = collect(&listed, MAX(from, marker_min), to, out);",
    ),
    # Compaction learns no key from an aborted batch.
    (
        85,
        FILTER,
        "if (!is_visible(filter, header)) {",
        "if (MUTANT(85) ? is_marker(header) : !is_visible(filter, header)) {",
    ),
    # A marker is removed only when all replicas are compacted up to it.
    (
        86,
        FILTER,
        "return is_young(filter, header) || record->offset >= filter->markers_end;",
        "return is_young(filter, header) || (record->offset >= filter->markers_end && !MUTANT(86));",
    ),
    # A partition with an offset in an open transaction goes to no member.
    (
        87,
        ASSIGN,
        "commits_pending == 0 && has_start",
        "commits_pending == (MUTANT(87) ? p->txn_pending : 0) && has_start",
    ),
    # The following need --tiered. No key is written twice.
    (
        90,
        PUBLISH,
        "commit->remote.nonce = (uint64_t)publish->attempt",
        "commit->remote.nonce = MUTANT(90) ? commit->remote.version : (uint64_t)publish->attempt",
    ),
    # An upload ends at or below the high watermark.
    (
        91,
        TIERING,
        "int64_t stable = broker_uploadable_end(log->part);",
        "int64_t stable = MUTANT(91) ? atomic_load(&log->part->offsets.written_end) : broker_uploadable_end(log->part);",
    ),
    # Only the present leader commits.
    (
        92,
        COMMITS,
        "if (other_leader ||",
        "if ((other_leader && !MUTANT(92)) ||",
    ),
    # A replica trims only below the remote end.
    (
        93,
        RETENTION,
        "return tiered_start(part, log, state, limit.offset);",
        "return tiered_start(part, log, state, MUTANT(93) && broker_has_remote(part) ? INT64_MAX : limit.offset);",
    ),
    # The epochs of a replica begin with those of its base. Only the unclean elections of --transactions show this.
    (94, EPOCHS, "if (snapshot == NULL) {", "if (snapshot == NULL || MUTANT(94)) {"),
    # So do its producers.
    (
        95,
        BASE,
        "if (full != NULL && full->producers.len > 0) {",
        "if (full != NULL && full->producers.len > 0 && !MUTANT(95)) {",
    ),
    # A garbage collection leaves the objects of later versions.
    (
        96,
        SWEEP,
        "? object->version <= gc->view.committed.version",
        "? MUTANT(96) || object->version <= gc->view.committed.version",
    ),
    # The following also need --transactions. A leader whose log ends below the remote end starts a new one there.
    (
        97,
        REMOTE,
        "return match == BROKER_ENDS_EARLIER || match == BROKER_DIFFERS ?",
        "return !MUTANT(97) && (match == BROKER_ENDS_EARLIER || match == BROKER_DIFFERS) ?",
    ),
    # An index lists the aborted transactions of its object.
    (99, UPLOAD, "index.n_aborted = upload", "index.n_aborted = MUTANT(99) ? 0 : upload"),
    # The following need --backups. A manifest that is one version ahead may be committed, and have the only copy of its
    # records.
    (
        100,
        PUBLISH,
        "bool is_ahead = publish->newest.version > remote->version;",
        "bool is_ahead = publish->newest.version > remote->version + MUTANT(100);",
    ),
    # A manifest that was never committed may be in use by a restored topic, even if the log has its records.
    (
        101,
        PUBLISH,
        "if (adopts && !keeps_all) {",
        "if (MUTANT(101) && adopts && publish->newest.version == view->committed.version + 1) { manifest_download(io); return; } if (adopts && !keeps_all) {",
    ),
    # A garbage collection leaves the versions that are kept.
    (102, SWEEP, "if (version > m->kept[i]->after &&", "if (!MUTANT(102) && version > m->kept[i]->after &&"),
    # Each history that is set aside gets a folder of its own.
    (103, PUBLISH, "publish->aside_is_used = true;", "publish->aside_is_used = !MUTANT(103);"),
    # Uploads go on if the manifest of an old cluster state was swept.
    (104, PUBLISH, "&& publish->next.version > 0) {", "&& publish->next.version > 0 && !MUTANT(104)) {"),
    (104, PUBLISH, "bool is_local = view->leads &&", "bool is_local = !MUTANT(104) && view->leads &&"),
    # The following need --conditional. The condition is checked where the offsets are assigned, not before the queue.
    (
        64,
        APPEND,
        "bool run_inline = false;",
        "bool run_inline = false; if (MUTANT(64) && batches->expected_offset == broker_log_end(part)) { batches->conditional = false; }",
    ),
    # The check for duplicates comes before the condition.
    (
        65,
        SEQUENCES,
        "int64_t first = -1;",
        "int64_t first = -1; if (MUTANT(65) && broker_conditions_check(part, batch, err) != STI_OK) { return BROKER_UNWRITTEN; }",
    ),
    # A conflict names only a log end that is committed.
    (
        66,
        APPEND,
        "batch->duplicate = status ==",
        "batch->acks = MUTANT(66) && batch->conflicts ? STI_ACKS_NONE : batch->acks; batch->duplicate = status ==",
    ),
    # The following need --racks. A follower serves only below its high watermark.
    (
        106,
        READERS,
        "reader->follows = range->until_us != 0;",
        "reader->follows = range->until_us != 0; if (MUTANT(106) && reader->follows) { reader->end = range->high_watermark = range->written_end; }",
    ),
    # It serves only after it has compared its log with that of the present leader. This also needs --transactions.
    (
        107,
        READERS,
        "if (!allows_follower_reads(part, now_us) || !is_in_sync(part)) {",
        "if (MUTANT(107) && !part->offsets.high_known && broker_can_append(part) && is_in_sync(part)) { return now_us + 1000000; }"
        "if (!allows_follower_reads(part, now_us) || !is_in_sync(part)) {",
    ),
    # The following need --moves. The new copy is synced before the switch.
    (110, MOVE, "&& broker_is_durable(&move->to)) {", "&& !MUTANT(110) && broker_is_durable(&move->to)) {"),
    # The old copy is closed after its last read.
    (
        111,
        MOVE,
        "if (broker_log_retire(old, &move->unused)) {",
        "if (MUTANT(111) && old->refs > 1) { (void)old->vt->close(old->store, NULL); move->copy = NULL; }"
        "if (move->copy == NULL || broker_log_retire(old, &move->unused)) {",
    ),
    # The following need --consumer-protocol. A member keeps a revoked partition while it lists it as owned.
    (115, HEARTBEAT, "mark_owned(beat, true);", "mark_owned(beat, !MUTANT(115));"),
    # A heartbeat without that list releases nothing.
    (116, HEARTBEAT, "else if (call->owned == NULL)", "else if (call->owned == NULL && !MUTANT(116))"),
    # The following need --full-disks. The sequence numbers of a batch that did not fit are not used up.
    (
        120,
        APPEND,
        "broker_sequence_failed(part, batches);",
        "if (!MUTANT(120) || status != STI_E_DISK_FULL) { broker_sequence_failed(part, batches); }",
    ),
    # Appends resume when the disk has space again.
    (121, DISKSPACE, "&& free_bytes < limits->refuse_until)", "&& (MUTANT(121) || free_bytes < limits->refuse_until))"),
    # The following need --validator. A refusal takes effect after the check for duplicates.
    (
        125,
        SEQUENCES,
        "rc = producers_check(producers, header, &first);",
        "rc = MUTANT(125) && batch->refused ? STI_OK : producers_check(producers, header, &first);",
    ),
    # A leader without the validator accepts nothing.
    (
        126,
        "broker/topics/validators.c",
        "} else if (rc != STI_OK) {",
        "} else if (rc != STI_OK && (call.found || !MUTANT(126))) {",
    ),
    # No batch overtakes one of its connection that waits for the validator.
    (
        127,
        "broker/requests/produce.c",
        "p->pause.task.run = pause_ended;",
        "if (MUTANT(127)) { broker_produce_dequeue(p); broker_produce_hold(p); } p->pause.task.run = pause_ended;",
    ),
    # An unknown schema id is not refused from the cache.
    (
        128,
        "plugins/validator_schema_id/cache.c",
        "entry->began_us > batch->received_us",
        "(entry->began_us > batch->received_us || (MUTANT(128) && entry->result == SCHEMA_UNKNOWN))",
    ),
    # The following need --queues. An accept is answered only when it is stored.
    (
        130,
        QUEUE_STATE,
        "&& !only_renews &&",
        "&& !only_renews && !(MUTANT(130) && data->ack_count == 1 && applied[STI_QUEUE_ACCEPT] > 0) &&",
    ),
    # The coordinator refuses a write with an old leader epoch or version.
    (131, QUEUE_STORE, "} else if (check_leader(", "} else if ((MUTANT(131) && !request->loads) || check_leader("),
    (
        131,
        QUEUE_STORE,
        "bool is_current =",
        "bool is_current = MUTANT(131) && record->version != stored.version ? true :",
    ),
    # The state is cut where the log has lost its tail.
    (132, QUEUE_STATE, "if (range.diverges) {", "if (range.diverges && !MUTANT(132)) {"),
    # The start is the stored one, and not the end of the log at the first fetch. The leader cuts a state that is beyond
    # that end.
    (
        133,
        QUEUE_STORE,
        "int rc = group_queue_get(p, record, &ranges);",
        "int rc = group_queue_get(p, record, &ranges);"
        "if (MUTANT(133) && record->version == 0 && p->offset > 0) { record->offset = record->state.end += 1000; record->state.last_epoch = -1; }",
    ),
    # A record is finished only when its dead letter is acknowledged.
    (
        134,
        "broker/queues/jobs.c",
        "const struct queue_dead_letters *call = &job->letters;",
        "struct queue_dead_letters *call = &job->letters; if (MUTANT(134) && call->status != STI_OK) { call->status = STI_OK; call->end = INT64_MAX; }",
    ),
    # Only the holder of a lock can release it.
    (
        135,
        QUEUE_RECORDS,
        "if (is_held_by(record, holder)) { held++;",
        "if (is_held_by(record, MUTANT(135) && ack->type == STI_QUEUE_RELEASE ? record->holder : holder)) { held++;",
    ),
    # The delivery count is stored.
    (
        136,
        QUEUE_RECORDS,
        ".delivery_count = record->delivery_count,",
        ".delivery_count = MUTANT(136) ? 0 : record->delivery_count,",
    ),
    # A marker is finished without a delivery, also at the end of the log.
    (
        137,
        DELIVERY,
        "if (header.record_count == 0 ||",
        "if (MUTANT(137) && (header.attributes & STI_BATCH_CONTROL) != 0 && header.base_offset + 1 == data->high_watermark) { break; }"
        "if (header.record_count == 0 ||",
    ),
    # Nothing beyond the last stable offset is delivered.
    (
        138,
        QUEUE_STATE,
        "describe(queue, range.stable, view);",
        "describe(queue, MUTANT(138) ? range.high_watermark : range.stable, view);",
    ),
    (138, READERS, "return reader->committed ?", "return reader->committed && !MUTANT(138) ?"),
    # A new coordinator waits for the workers before it allows a reset.
    (
        139,
        "broker/groups/queue_resets.c",
        "if (group->rejoin_us != 0) {",
        "if (group->rejoin_us != 0 && !MUTANT(139)) {",
    ),
    # The following need --reassign. A move drops replicas only after the others have reported a sync.
    (145, ELECTIONS, "bool drops = p->replica_count", "bool drops = !MUTANT(145) && p->replica_count"),
    # A replica syncs before it reports that.
    (146, "broker/partition/move_sync.c", "if (!broker_is_durable(", "if (MUTANT(146) || !broker_is_durable("),
    # A replica on a stalled disk may have the last copy of a record, so an unclean election waits for it.
    (150, FAILURE, "isr_hangs_together(part, disk)", "(!MUTANT(150) && isr_hangs_together(part, disk))"),
    (150, FAILURE, "disk_report_new(part, disk->failed)", "disk_report_new(part, disk->failed || MUTANT(150))"),
    (150, FAILURE, "if (state == CATALOG_UNWRITABLE) {", "if (state == CATALOG_UNWRITABLE && !MUTANT(150)) {"),
    (
        150,
        RESTART,
        "if (known >= 2 && known >= p->min_insync) {",
        "if (MUTANT(150) || (known >= 2 && known >= p->min_insync)) {",
    ),
    # The vote of a rack that is down does not give another rack the majority.
    (151, VOTERS, "if (survey->racks < 3) {", "if (survey->racks < 3 || MUTANT(151)) {"),
    # A repair waits for broker.repair_after_ms, also after an operator's cancellation.
    (160, TIMERS, "timer->failed_us >= after_us", "timer->failed_us >= after_us || MUTANT(160)"),
    (161, REPAIR, "samples[i].time_us >= after_us", "samples[i].time_us >= after_us || MUTANT(161)"),
    # An outage pauses the timers.
    (162, TIMERS, "elapsed_us = paused ?", "elapsed_us = paused && !MUTANT(162) ?"),
    # A repair leaves room for producers.
    (163, PLAN, "return producers_wait ?", "return producers_wait || MUTANT(163) ?"),
    # A replica that is only slow is not replaced.
    (164, TIMERS, "size->stalled ?", "size->stalled || MUTANT(164) ?"),
    # The following need --gateway. An acknowledgement means that every in-sync replica has the record.
    (170, FORWARD, ".acks = STI_ACKS_QUORUM,", ".acks = MUTANT(170) ? STI_ACKS_LEADER : STI_ACKS_QUORUM,"),
    # No record overtakes one that waits for a retry.
    (171, GATEWAY_PUBLISH, "round->is_stopped = true;", "round->is_stopped = !MUTANT(171);"),
    # Results have the order of the records.
    (
        172,
        GATEWAY_PUBLISH,
        "if (!record->is_done) { break; }",
        "if (!record->is_done) { if (MUTANT(172)) { continue; } break; }",
    ),
    # A record that is stored is not sent again.
    (
        173,
        GATEWAY_PUBLISH,
        "record_finish(client, record); record->offset = offset++;",
        "if (!MUTANT(173) || count > 1 || record->offset >= 0) { record_finish(client, record); }"
        " record->offset = offset++;",
    ),
    # A publisher that had to wait is told when it can continue.
    (
        174,
        GATEWAY_PUBLISH,
        "if (client->callbacks.writable != NULL) {",
        "if (client->callbacks.writable != NULL && !MUTANT(174)) {",
    ),
    # A read that begins inside a batch repeats no record.
    (
        175,
        GATEWAY_READ,
        "if (record.offset >= position->offset) {",
        "if (record.offset >= position->offset || MUTANT(175)) {",
    ),
    # A read that is dropped inside a batch skips no record.
    (
        176,
        GATEWAY_READ,
        "if (read->position != NULL) { read->position->read = NULL;",
        "if (read->position != NULL) { if (MUTANT(176) && read->slice_count > 0) { read->position->offset++; }"
        "read->position->read = NULL;",
    ),
    # A subscription is confirmed only when it has its start offsets.
    (
        177,
        "broker/gateway/subscribe.c",
        "&& subscription->unknown_count == 0;",
        "&& (subscription->unknown_count == 0 || MUTANT(177));",
    ),
    # A sync needs an end that was asked for after its call.
    (
        178,
        "broker/gateway/sync.c",
        "target->served = target->number;",
        "target->served = MUTANT(178) ? position->subscription->syncs.newest : target->number;",
    ),
    # A record that fails is reported as refused only if no attempt can have stored it.
    (
        179,
        GATEWAY_PUBLISH,
        "record->may_be_stored = record->may_be_stored || is_unknown;",
        "record->may_be_stored = (record->may_be_stored && !MUTANT(179)) || is_unknown;",
    ),
    # The schema registry has a simulation of its own: plugins/schema_registry/tests/test_invariants.c.
    # A change is stored only at the offset at which it was checked.
    (240, SCHEMAS_TOPIC, ".header_count = signs ? 2 : 1};", ".header_count = MUTANT(240) ? 0 : signs ? 2 : 1};"),
    # A response waits for a sync that began after its request.
    (
        241,
        "plugins/schema_registry/registry.c",
        "request->http == NULL || sr_api_is_known_id(request)",
        "request->http == NULL || sr_api_is_known_id(request) || (MUTANT(241) && registry->topic.next > 0)",
    ),
    # The highest id is stored before a permanent deletion.
    (
        242,
        "plugins/schema_registry/deletion.c",
        "if (slot == NULL || slot->id < entry->id) {",
        "if ((slot == NULL || slot->id < entry->id) && !MUTANT(242)) {",
    ),
    # A node that has missed compacted records loads the topic again.
    (
        243,
        SCHEMAS_TOPIC,
        "} else if (record->offset != topic->next) {",
        "} else if (record->offset != (topic->next = MUTANT(243) ? record->offset : topic->next)) {",
    ),
    # A load is complete only at a sync that began after its last gap.
    (245, SCHEMAS_TOPIC, "if (ticket <= topic->gap_ticket) {", "if (ticket <= topic->gap_ticket && !MUTANT(245)) {"),
    # The validator refuses an id only after a sync that began after the record arrived.
    (
        244,
        "plugins/schema_registry/services.c",
        "proof_check(registry, batch->received_us, err);",
        "proof_check(registry, MUTANT(244) ? 0 : batch->received_us, err);",
    ),
]


def plant(name):
    """Returns the text of a source file with its bugs, and a message for each row that does not apply to it."""
    if not (ROOT / name).is_file():
        return "", [f"{name}: no such file"]
    text = (ROOT / name).read_text(encoding="utf-8")
    errors = []
    for number, _, old, new in (row for row in MUTANTS if row[1] == name):
        found = re.findall(r"\s*".join(map(re.escape, re.findall(r"\w+|\S", old))), text)
        if len(found) == 1:
            text = text.replace(found[0], new)
        else:
            errors.append(f"{name}: mutant {number}: found {len(found)} times: {old}")
    return text, errors


def main():
    files = sorted({row[1] for row in MUTANTS})
    arguments = sys.argv[1:]
    errors = []
    if arguments == ["--check"]:
        errors = [error for name in files for error in plant(name)[1]]
    elif len(arguments) == 2:
        name, out = arguments
        text, errors = plant(name)
        if not errors:
            head = f'extern int sim_mutant;\n#define MUTANT(number) (sim_mutant == (number))\n#line 1 "{name}"\n'
            Path(out).write_text(head + text, encoding="utf-8")
    else:
        errors = [__doc__]
    sys.exit("\n".join(errors) or 0)


main()
