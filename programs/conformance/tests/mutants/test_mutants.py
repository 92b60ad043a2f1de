#!/usr/bin/env tests/python
"""Every planted bug is caught, by a case that is about it; the control without a bug passes.

Each mutant meets the cases named here. A bug of bugs.h that is not listed here fails the test.
"""

import os
import re
import subprocess
import sys
import tempfile
import unittest

BUILD = os.environ["STREAMIT_BUILD"]
TOOL = os.path.join(BUILD, "bin", "streamit-conform")
MUTANTS = os.path.join(BUILD, "tests", "mutants")
BUGS_H = os.path.join(os.path.dirname(os.path.abspath(__file__)), "bugs.h")
WRITE_REQUEST = os.path.join(os.path.dirname(BUGS_H), "..", "write_request.py")

# The cases that must catch it, and what the reason must say. A bug that shows as a hang has a short limit.
CAUGHT_BY = {
    "assignment_moves_all": (["sticky"], r"count_moves\(g\) is \d+, expected \d+|nothing had changed", None),
    "assignment_order_matters": (["order"], r"depends on the order", None),
    "assignment_partition_lost": (["complete"], r"has no member, and member \d+ subscribes", None),
    "assignment_remembers": (["stateless"], r"another result after other calls", None),
    "assignment_status_wrong": (["no_memory"], r"is INTERNAL, expected NO_MEMORY", None),
    "assignment_subscription_ignored": (["complete"], r"does not subscribe to it", None),
    "assignment_topics_apart": (["copartitioned"], r"of two topics is assigned to members", None),
    "assignment_uneven": (["balanced"], r"could get one from a member with two more", None),
    "answer_lost_on_error": (["append_refusals"], r"`done` was not called within 3 s", 3),
    "answer_twice": (["append_and_read"], r"`done` of append was called twice", None),
    "blob_not_replaced": (["blobs"], r"blob leader-epoch-checkpoint has 10 bytes", None),
    "blob_put_in_two_steps": (["beside_appends"], r"a blob has the length of another write", None),
    "close_loses_tail": (["reopen"], r"written_end is \d+, expected \d+", None),
    "configure_ignored": (["configure", "rolls_by_age"], r"expected", None),
    "epoch_stays": (["truncate"], r"last_epoch is 4, expected 3", None),
    "event_after_close": (["random_reopens", "random_ops"], r"a `synced` event came after close", None),
    "gap_accepted": (["append_refusals"], r"append", None),
    "headers_skip_batch": (["headers"], r"headers showed the batch at \d+, expected \d+", None),
    "list_visits_twice": (["list"], r"twice", None),
    "lock_across_done": (["callbacks_hold_no_lock"], r"did not end within .*while a callback is under way", 3),
    "next_offset_short": (["read_on"], r"next_offset is \d+, expected \d+", None),
    "no_wait_waits": (["no_wait_needs_nobody"], r"did not end within .*while the executor is busy", 3),
    "opened_not_synced": (["opened_synced"], r"did not end within .*waiting for the synced end after an open", 3),
    "read_skips_batch": (["append_and_read"], r"a read at \d+ begins with the batch at \d+", None),
    "recovery_cuts_more": (["crash"], r"the log ends at \d+ after a crash", None),
    "refusal_appends_part": (["append_refusals"], r"written_end is 2, expected 1", None),
    "remove_by_name": (["remove_other"], r"is IN_USE, expected OK", None),
    "remove_keeps_data": (["remove"], r"remove", None),
    "replace_keeps_old": (["replace"], r"bytes|byte|expected", None),
    "reset_keeps_start": (["reset"], r"(written_end|log_start) is 0, expected \d+", None),
    "segment_too_long": (["rolls_by_size"], r"expected", None),
    "short_read": (["read_bounds"], r"a read ends inside the batch", None),
    "slice_reused": (["slices_outlive"], r"slice", None),
    "state_ignores_size": (["result_size"], r"beyond struct_size", None),
    "status_undocumented": (["append_and_read"], r"INTERNAL, which storage.h does not name", None),
    "sync_answers_old_end": (["sync"], r"synced is -?\d+, expected", None),
    "synced_too_far": (["append_and_read"], r"synced_end", None),
    "time_one_batch_late": (["time"], r"offset is \d+, expected \d+", None),
    "topic_id_ignored": (["topic_id"], r"is OK, expected NOT_FOUND", None),
    "trim_too_much": (["trim"], r"expected", None),
    "truncate_leaves_batch": (["truncate"], r"truncate|written_end", None),
    "would_block_always": (["append_and_read"], r"a read that may wait ended with WOULD_BLOCK", None),
    "blob_not_synced": (["power_loss"], r"a blob .* after a loss of power", None),
    "folder_not_synced": (["power_loss"], r"after a loss of power", None),
    "never_syncs": (["power_loss"], r"after a loss of power", None),
    "sync_not_awaited": (["power_loss"], r"after a loss of power", None),
    "peer_answer_short": (["sizes"], r"came back as \d+, or others", None),
    "peer_cancel_ignored": (["cancel"], r"`done` was not called within 3 s", 3),
    "peer_cluster_ignored": (["other_cluster"], r"is OK, expected PERMISSION_DENIED", None),
    "peer_done_after_hang_up": (["hang_up"], r"hang_up returned before a `done`", None),
    "peer_done_twice": (["call"], r"`done` of a call was called twice", None),
    "peer_down_untold": (["sever"], r"`state` was not told that it broke", 3),
    "peer_gone_as_down": (["unreachable"], r"`state` is not told GONE", None),
    "peer_incarnation_kept": (["restart"], r"has the incarnation that it had", 3),
    "peer_lost_as_unavailable": (["sever"], r"is UNAVAILABLE, expected CONNECTION_LOST", None),
    "peer_node_ignored": (["other_node"], r"is OK, expected PRECONDITION", None),
    "peer_order_swapped": (["order"], r"handlers began out of order", None),
    "peer_reference_dropped": (["released"], r"reference", None),
    "peer_reference_kept": (["released"], r"references are still held", None),
    "peer_sentence_lost": (["call"], r"the handler's sentence is lost", None),
    "peer_timeout_early": (["timeout"], r"a timeout of 150 ms came after \d+ us", None),
    "peer_timeout_ignored": (["timeout"], r"`done` was not called within 3 s", 3),
    "peer_withdraw_early": (["withdraw_waits"], r"withdraw returned while a handler ran", None),
    "objects_list_incomplete": (["long_list"], r"many/\d+ was visited 0 times", None),
    "objects_outage_as_not_found": (["outage"], r"is NOT_FOUND, expected UNAVAILABLE", None),
    "objects_partial": (["whole"], r"(object has|is listed with) \d+ bytes, expected \d+", None),
    "objects_short_read": (["put_and_get"], r"byte \d+ of a get of \d+ bytes at 0 is wrong", None),
    "protocol_blocks": (["no_blocking"], r"has blocked in", None),
    "protocol_holds_for_ever": (["pieces"], r"input is held", None),
    "protocol_last_record_unsized": (["pieces"], r"no struct_size", None),
    "protocol_leak": (["ends"], r"memory grows", None),
    "protocol_login_missing": (["pieces"], r"before logged_in", None),
    "protocol_login_twice": (["failures"], r"called twice", None),
    "protocol_publishes_nothing": (["pieces"], r"publish no record", None),
    "protocol_split_ignored": (["pieces"], r"records instead of", None),
    "protocol_used_too_much": (["hostile"], r"more bytes than it got", None),
    "http_blocks": (["no_blocking"], r"has blocked in", None),
    "http_failure_ignored": (["failures"], r"waits for nothing", None),
    "http_header_injected": (["hostile"], r"line break", None),
    "http_leak": (["ends"], r"memory grows", None),
    "http_never_released": (["responses"], r"still held", None),
    "http_stream_not_begun": (["failures"], r"without `begin_stream`", None),
    "http_stream_responds": (["failures"], r"after `begin_stream`", None),
    "http_success_early": (["responses"], r"before `published`", None),
    "http_wake_only": (["responses"], r"waits for nothing", None),
    "identity_blocks": (["no_blocking"], r"has blocked in", None),
    "identity_done_twice": (["strangers"], r"called twice", None),
    "identity_expiry_relative": (["login"], r"in the past", None),
    "identity_name_missing": (["login"], r"the name is empty", None),
    "identity_prefix_accepted": (["wrong_secret"], r"start of the secret", None),
    "identity_secret_quoted": (["overlap"], r"quotes the secret", None),
    "identity_stamp_local": (["restart"], r"another stamp", None),
    "identity_type_reserved": (["descriptor"], r"is reserved", None),
    "validator_blocks": (["no_blocking"], r"has blocked in", None),
    "validator_config_stored": (["configure"], r"was refused alone", None),
    "validator_first_only": (["batches"], r"was refused alone", None),
    "validator_index_wrong": (["batches"], r"was accepted alone", None),
    "validator_reason_missing": (["batches"], r"has no reason", None),
    "validator_record_changed": (["batches"], r"was changed", None),
    "validator_record_quoted": (["batches"], r"quotes the record", None),
    "validator_status_wrong": (["batches"], r"returned CORRUPT_BATCH", None),
    "replication_append_not_repeated": (["retries"], r"node 2 does not get the leader's log", 3),
    "replication_batch_short": (["copies"], r"the records end inside a batch", None),
    "replication_call_after_close": (["close"], r"was called after close had returned", None),
    "replication_digest_lost": (["fetch_part"], r"digest is 0, expected", None),
    "replication_empty_not_reported": (["open"], r"is not set in this generation", 3),
    "replication_epoch_not_compared": (["diverged"], r"diverges from the leader's|lacks records|drops committed", None),
    "replication_follower_not_told": (["copies"], r"high watermark of the follower", 3),
    "replication_generation_ignored": (["generations"], r"is beyond the log", None),
    "replication_incarnation_wrong": (["node_restart"], r"does not join the ISR", 3),
    "replication_index_ignored": (["copies"], r"no leader has written|does not get the leader's log|lacks records", 3),
    "replication_join_not_counted": (["pending_join"], r"lacks records below it", None),
    "replication_last_member_ignored": (["slow_follower"], r"on node 3 lacks records below it", None),
    "replication_min_insync_ignored": (["min_insync"], r"fewer than min.insync.replicas", None),
    "replication_new_leader_early": (["new_leader"], r"first high watermark of a new leader", None),
    "replication_proposed_once": (["pending_removal"], r"is not repeated", 3),
    "replication_removed_at_once": (["pending_removal"], r"lacks records below it", None),
    "replication_replicas_ignored": (["one_replica"], r"is OK, expected UNSUPPORTED", None),
    "replication_slice_kept": (["copies"], r"references to slices of reads are still held", None),
    "replication_redirect_beyond_end": (["can_redirect"], r"beyond the follower's log", None),
    "replication_serves_uncompared": (["serve_until"], r"before its log was compared", None),
    "replication_start_confirmed_early": (["replicated_start"], r"replicated_start is \d+, but", None),
    "replication_start_not_told": (["log_start"], r"the log of node 2 starts at 0", 3),
    "replication_sync_not_awaited": (["synced_copies"], r"has not synced records below it", None),
    "replication_synced_overcounted": (["written_end"], r"1 synced ones, but there are 1 and 0", None),
    "replication_truncates_all": (["diverged"], r"drops committed records", None),
    "transport_blocks": (["slow_broker"], r"does not reach `produce` \(1 calls wait", 3),
    "transport_call_after_stop": (["endpoint"], r"admit was called after stop", None),
    "transport_connection_same": (["request"], r"the same `connection`", None),
    "transport_descriptor_kept": (["released"], r"leaves descriptors open", 3),
    "transport_drain_cuts": (["drain_finishes"], r"connection was closed", None),
    "transport_drain_ignored": (["drain_refuses"], r"sent after drain has reached", None),
    "transport_not_announced": (["endpoint"], r"announced no address", None),
    "transport_port_error_untyped": (["port_taken"], r"is INTERNAL, expected IN_USE", None),
    "transport_principal_ignored": (["request"], r"the principal is not the one", None),
    "transport_refusal_ignored": (["completions"], r"gets no response", 3),
    "transport_request_reused": (["client_gone"], r"have changed before its `done`", None),
    "transport_socket_not_shared": (["replaced"], r"the successor listens on", None),
    "transport_stop_early": (["stop_waits"], r"stop returned before the `done`", None),
    "transport_stop_ignored": (["stop"], r"the port is still open", None),
    "transport_stop_late": (["stop"], r"stop of 'subject' did not return", 6),
    "transport_thread_kept": (["released"], r"leaves threads running", 3),
    "transport_time_missing": (["request"], r"received_us", None),
    "metadata_command_lost": (["order"], r"index \d+ is applied after \d+|ran before command \d+ was applied", None),
    "metadata_done_early": (["order"], r"`done` ran before command \d+ was applied|called twice", None),
    "metadata_note_kept": (["notes"], r"note a-note has another content", None),
    "metadata_verdict_lost": (["order"], r"is OK, expected ALREADY_EXISTS", None),
}

JOURNALS = {
    "fdatasync": "PASS",
    "msync": "PASS",
    "unseen": r"SKIP storage.power_loss: durability cannot be proved: subject/journal was changed by calls that cannot",
    "elsewhere": r"SKIP storage.power_loss: durability cannot be proved: the plugin keeps no files in its folder",
    "never": r"FAIL storage.power_loss: .* after a loss of power",
}


def run(name, *args):
    if "protocol" in name:
        args += ("--request", os.path.join(BUILD, "share", "streamit", "template", "protocol.request"))
    if "http" in name:
        args += ("--request", os.path.join(BUILD, "share", "streamit", "template", "http.request"))
    if "identity" in name:
        args += ("--login", "alice:change-me")
    if "objects" in name:
        args += ("--set", "path={dir}", "--outage", "path=/nonexistent/store")
    if "replication" in name and name != "replication_replicas_ignored":
        args += ("--set", "replica_lag_max_ms=1000", "--with", os.path.join(BUILD, "lib", "streamit", "peer_sim.so"))
    with tempfile.TemporaryDirectory(prefix="streamit-mutants-") as folder:
        if "transport" in name:
            args += ("--set", "port=0", "--request", os.path.join(folder, "request"))
            subprocess.run([sys.executable, WRITE_REQUEST, "kafka", args[-1]], timeout=60, check=True)
        return subprocess.run(
            [TOOL, os.path.join(MUTANTS, name + ".so"), "--seed", "1", "--dir", folder, *args],
            capture_output=True,
            text=True,
            timeout=500,
            check=False,
        )


class Mutants(unittest.TestCase):
    def test_list(self):
        with open(BUGS_H, encoding="utf-8") as file:
            bugs = set(re.findall(r"^    BUG_(\w+)", file.read(), re.M)) - {"none", "none_minimal"}
        self.assertEqual(bugs, set(CAUGHT_BY), "bugs.h and this test list the same bugs")
        self.assertGreaterEqual(len(bugs), 10)

    def test_control(self):
        for name in (
            "none",
            "none_memory",
            "none_minimal",
            "none_peer",
            "none_metadata",
            "none_assignment",
            "none_http",
            "none_identity",
            "none_objects",
            "none_protocol",
            "none_replication",
            "none_transport",
            "none_validator",
        ):
            done = run(name)
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
            self.assertRegex(done.stdout, r"\n\d+ passed, 0 failed, \d+ skipped\n$")

    def test_engines_of_another_kind(self):
        """Syncs are seen in whatever way an engine makes them; where they cannot be, the report says why."""
        for sync, result in JOURNALS.items():
            with self.subTest(sync=sync):
                done = run("journal_" + sync, "--case", "power_loss")
                self.assertRegex(done.stdout, r"\n" + result, done.stderr)

    def test_damage_without_descriptors(self):
        """Damage is tested in the files of an engine that hands none of them out."""
        self.assertIn("PASS storage.damage", run("journal_fdatasync", "--case", "damage").stdout)
        self.assertIn(
            "SKIP storage.damage: the plugin keeps no files", run("journal_elsewhere", "--case", "damage").stdout
        )

    def check(self, name):
        cases, reason, limit = CAUGHT_BY[name]
        args = ["--fail-fast"]
        args += [arg for case in cases for arg in ("--case", case)]
        if limit is not None:
            args += ["--timeout-s", str(limit)]
        done = run(name, *args)
        self.assertEqual(done.returncode, 1, f"{name} is caught\n" + done.stdout + done.stderr)
        failed = re.search(r"^FAIL \w+\.(\w+): (.*)$", done.stdout, re.M)
        self.assertIsNotNone(failed, done.stdout)
        self.assertIn(failed.group(1), cases)
        self.assertRegex(failed.group(2), reason)
        self.assertRegex(failed.group(2), r" at \w+\.c:\d+$|did not end within")


class RareSyncs(unittest.TestCase):
    def test_they_are_seen(self):
        for sync in ("dsync", "stdio"):
            with self.subTest(sync=sync):
                done = run("journal_" + sync, "--case", "power_loss")
                self.assertIn("\nPASS", done.stdout, done.stderr)


def add_tests():
    for name in CAUGHT_BY:
        setattr(Mutants, "test_" + name, lambda self, name=name: self.check(name))


add_tests()

if __name__ == "__main__":
    unittest.main(argv=[sys.argv[0], *sys.argv[1:]], verbosity=2)
