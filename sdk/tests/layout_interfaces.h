/* layout_interfaces.h -- the constants and struct layouts of the interfaces, on a 64-bit machine.
 *
 * Changing a row changes the ABI, and must be recorded in sdk/ABI_HISTORY.md. A frozen struct may
 * only grow at its end. Every row is checked both as C and as C++, with the macros of layout.h.
 */
#ifndef STREAMIT_LAYOUT_INTERFACES_H
#define STREAMIT_LAYOUT_INTERFACES_H

#include "layout.h"

#include "streamit/assignment.h"
#include "streamit/auth.h"
#include "streamit/metadata.h"
#include "streamit/metrics.h"
#include "streamit/objects.h"
#include "streamit/peer.h"
#include "streamit/peer_sim.h"
#include "streamit/replication.h"
#include "streamit/storage.h"
#include "streamit/transport.h"
#include "streamit/validator.h"

/* ---- storage.h */

LAYOUT_VALUE(STI_FLUSH_ONROLL, 0);
LAYOUT_VALUE(STI_FLUSH_INTERVAL, 1);
LAYOUT_VALUE(STI_FLUSH_COMMIT, 2);
LAYOUT_VALUE(STI_STORAGE_MAJOR, 1);
LAYOUT_VALUE(STI_STORAGE_MINOR, 0);
LAYOUT_VALUE(STI_STORAGE_DURABLE, 1);
LAYOUT_VALUE(STI_STORAGE_FILES, 2);
LAYOUT_VALUE(STI_STORAGE_BLOBS, 4);
LAYOUT_VALUE(STI_STORAGE_STATE_POISONED, 1);
LAYOUT_VALUE(STI_STORAGE_STATE_DAMAGED, 2);
LAYOUT_VALUE(STI_STORAGE_CREATE, 1);
LAYOUT_VALUE(STI_SYNCING_BEGINS, 1);
LAYOUT_VALUE(STI_SYNCING_AWAITED, 2);
LAYOUT_VALUE(STI_READ_MEMORY, 1);
LAYOUT_VALUE(STI_READ_NO_WAIT, 2);

LAYOUT_SIZE(sti_partition_id, 32);
LAYOUT_FIELD(sti_partition_id, struct_size, 0, 4);
LAYOUT_FIELD(sti_partition_id, partition, 4, 4);
LAYOUT_FIELD(sti_partition_id, topic, 8, 8);
LAYOUT_FIELD(sti_partition_id, topic_id, 16, 16);

LAYOUT_SIZE(sti_storage_settings, 40);
LAYOUT_FIELD(sti_storage_settings, struct_size, 0, 4);
LAYOUT_FIELD(sti_storage_settings, flush_policy, 4, 4);
LAYOUT_FIELD(sti_storage_settings, segment_bytes, 8, 8);
LAYOUT_FIELD(sti_storage_settings, segment_ms, 16, 8);
LAYOUT_FIELD(sti_storage_settings, flush_interval_ms, 24, 8);
LAYOUT_FIELD(sti_storage_settings, index_interval_bytes, 32, 8);

LAYOUT_SIZE(sti_storage_state, 72);
LAYOUT_FIELD(sti_storage_state, struct_size, 0, 4);
LAYOUT_FIELD(sti_storage_state, last_epoch, 4, 4);
LAYOUT_FIELD(sti_storage_state, log_start, 8, 8);
LAYOUT_FIELD(sti_storage_state, written_end, 16, 8);
LAYOUT_FIELD(sti_storage_state, synced_end, 24, 8);
LAYOUT_FIELD(sti_storage_state, max_timestamp, 32, 8);
LAYOUT_FIELD(sti_storage_state, bytes, 40, 8);
LAYOUT_FIELD(sti_storage_state, segment_count, 48, 4);
LAYOUT_FIELD(sti_storage_state, flags, 52, 4);
LAYOUT_FIELD(sti_storage_state, recovered_bytes, 56, 8);
LAYOUT_FIELD(sti_storage_state, truncated_bytes, 64, 8);

LAYOUT_SIZE(sti_storage_events, 56);
LAYOUT_FIELD(sti_storage_events, struct_size, 0, 4);
LAYOUT_FIELD(sti_storage_events, reserved, 4, 4);
LAYOUT_FIELD(sti_storage_events, recovering, 8, 8);
LAYOUT_FIELD(sti_storage_events, recovered, 16, 8);
LAYOUT_FIELD(sti_storage_events, syncing, 24, 8);
LAYOUT_FIELD(sti_storage_events, synced, 32, 8);
LAYOUT_FIELD(sti_storage_events, damaged, 40, 8);
LAYOUT_FIELD(sti_storage_events, failed, 48, 8);

LAYOUT_SIZE(sti_storage_open, 48);
LAYOUT_FIELD(sti_storage_open, struct_size, 0, 4);
LAYOUT_FIELD(sti_storage_open, flags, 4, 4);
LAYOUT_FIELD(sti_storage_open, id, 8, 8);
LAYOUT_FIELD(sti_storage_open, settings, 16, 8);
LAYOUT_FIELD(sti_storage_open, epoch_end, 24, 4);
LAYOUT_FIELD(sti_storage_open, reserved, 28, 4);
LAYOUT_FIELD(sti_storage_open, events, 32, 8);
LAYOUT_FIELD(sti_storage_open, events_ctx, 40, 8);

LAYOUT_SIZE(sti_append_batch, 72);
LAYOUT_FIELD(sti_append_batch, struct_size, 0, 4);
LAYOUT_FIELD(sti_append_batch, slice_count, 4, 4);
LAYOUT_FIELD(sti_append_batch, slices, 8, 8);
LAYOUT_FIELD(sti_append_batch, len, 16, 8);
LAYOUT_FIELD(sti_append_batch, base_offset, 24, 8);
LAYOUT_FIELD(sti_append_batch, last_offset, 32, 8);
LAYOUT_FIELD(sti_append_batch, max_timestamp, 40, 8);
LAYOUT_FIELD(sti_append_batch, leader_epoch, 48, 4);
LAYOUT_FIELD(sti_append_batch, reserved, 52, 4);
LAYOUT_FIELD(sti_append_batch, head, 56, 16);

LAYOUT_SIZE(sti_storage_append, 48);
LAYOUT_FIELD(sti_storage_append, struct_size, 0, 4);
LAYOUT_FIELD(sti_storage_append, flags, 4, 4);
LAYOUT_FIELD(sti_storage_append, batches, 8, 8);
LAYOUT_FIELD(sti_storage_append, batch_count, 16, 4);
LAYOUT_FIELD(sti_storage_append, reserved, 20, 4);
LAYOUT_FIELD(sti_storage_append, written_end, 24, 8);
LAYOUT_FIELD(sti_storage_append, bytes_needed, 32, 8);
LAYOUT_FIELD(sti_storage_append, done, 40, 8);

LAYOUT_SIZE(sti_storage_read, 88);
LAYOUT_FIELD(sti_storage_read, struct_size, 0, 4);
LAYOUT_FIELD(sti_storage_read, flags, 4, 4);
LAYOUT_FIELD(sti_storage_read, offset, 8, 8);
LAYOUT_FIELD(sti_storage_read, end_offset, 16, 8);
LAYOUT_FIELD(sti_storage_read, max_bytes, 24, 8);
LAYOUT_FIELD(sti_storage_read, slices, 32, 8);
LAYOUT_FIELD(sti_storage_read, slice_max, 40, 4);
LAYOUT_FIELD(sti_storage_read, slice_count, 44, 4);
LAYOUT_FIELD(sti_storage_read, bytes, 48, 8);
LAYOUT_FIELD(sti_storage_read, next_offset, 56, 8);
LAYOUT_FIELD(sti_storage_read, last_epoch, 64, 4);
LAYOUT_FIELD(sti_storage_read, reserved, 68, 4);
LAYOUT_FIELD(sti_storage_read, done, 72, 8);
LAYOUT_FIELD(sti_storage_read, user, 80, 8);

LAYOUT_SIZE(sti_storage_sync, 24);
LAYOUT_FIELD(sti_storage_sync, struct_size, 0, 4);
LAYOUT_FIELD(sti_storage_sync, reserved, 4, 4);
LAYOUT_FIELD(sti_storage_sync, synced_end, 8, 8);
LAYOUT_FIELD(sti_storage_sync, done, 16, 8);

LAYOUT_SIZE(sti_storage_usage, 48);
LAYOUT_FIELD(sti_storage_usage, struct_size, 0, 4);
LAYOUT_FIELD(sti_storage_usage, reserved, 4, 4);
LAYOUT_FIELD(sti_storage_usage, bytes, 8, 8);
LAYOUT_FIELD(sti_storage_usage, disk_bytes, 16, 8);
LAYOUT_FIELD(sti_storage_usage, memory_bytes, 24, 8);
LAYOUT_FIELD(sti_storage_usage, open_files, 32, 8);
LAYOUT_FIELD(sti_storage_usage, maps, 40, 8);

LAYOUT_SIZE(sti_storage_space, 24);
LAYOUT_FIELD(sti_storage_space, struct_size, 0, 4);
LAYOUT_FIELD(sti_storage_space, reserved, 4, 4);
LAYOUT_FIELD(sti_storage_space, total_bytes, 8, 8);
LAYOUT_FIELD(sti_storage_space, free_bytes, 16, 8);

LAYOUT_SIZE(sti_storage, 224);
LAYOUT_FIELD(sti_storage, iface, 0, 24);
LAYOUT_FIELD(sti_storage, list, 24, 8);
LAYOUT_FIELD(sti_storage, space, 32, 8);
LAYOUT_FIELD(sti_storage, open, 40, 8);
LAYOUT_FIELD(sti_storage, configure, 48, 8);
LAYOUT_FIELD(sti_storage, close, 56, 8);
LAYOUT_FIELD(sti_storage, discard, 64, 8);
LAYOUT_FIELD(sti_storage, remove, 72, 8);
LAYOUT_FIELD(sti_storage, state, 80, 8);
LAYOUT_FIELD(sti_storage, usage, 88, 8);
LAYOUT_FIELD(sti_storage, segment, 96, 8);
LAYOUT_FIELD(sti_storage, append, 104, 8);
LAYOUT_FIELD(sti_storage, read, 112, 8);
LAYOUT_FIELD(sti_storage, sync, 120, 8);
LAYOUT_FIELD(sti_storage, headers, 128, 8);
LAYOUT_FIELD(sti_storage, offset_for_time, 136, 8);
LAYOUT_FIELD(sti_storage, roll, 144, 8);
LAYOUT_FIELD(sti_storage, trim, 152, 8);
LAYOUT_FIELD(sti_storage, truncate, 160, 8);
LAYOUT_FIELD(sti_storage, reset, 168, 8);
LAYOUT_FIELD(sti_storage, stage, 176, 8);
LAYOUT_FIELD(sti_storage, replace, 184, 8);
LAYOUT_FIELD(sti_storage, damage, 192, 8);
LAYOUT_FIELD(sti_storage, inspect, 200, 8);
LAYOUT_FIELD(sti_storage, blob_put, 208, 8);
LAYOUT_FIELD(sti_storage, blob_get, 216, 8);

/* ---- metadata.h */

LAYOUT_VALUE(STI_METADATA_MAJOR, 1);
LAYOUT_VALUE(STI_METADATA_MINOR, 1);
LAYOUT_VALUE(STI_METADATA_REPLICATED, 1);
LAYOUT_VALUE(STI_METADATA_COMMAND_MAX, 1048576);
LAYOUT_VALUE(STI_METADATA_NOTE_MAX, 32);

LAYOUT_SIZE(sti_metadata_sink, 16);
LAYOUT_FIELD(sti_metadata_sink, write, 0, 8);
LAYOUT_FIELD(sti_metadata_sink, ctx, 8, 8);

LAYOUT_SIZE(sti_metadata_node, 72);
LAYOUT_FIELD(sti_metadata_node, struct_size, 0, 4);
LAYOUT_FIELD(sti_metadata_node, controller_only, 4, 1);
LAYOUT_FIELD(sti_metadata_node, rack, 5, 67);

LAYOUT_SIZE(sti_metadata_fsm, 56);
LAYOUT_FIELD(sti_metadata_fsm, struct_size, 0, 4);
LAYOUT_FIELD(sti_metadata_fsm, reserved, 4, 4);
LAYOUT_FIELD(sti_metadata_fsm, apply, 8, 8);
LAYOUT_FIELD(sti_metadata_fsm, recovered, 16, 8);
LAYOUT_FIELD(sti_metadata_fsm, snapshot, 24, 8);
LAYOUT_FIELD(sti_metadata_fsm, restore, 32, 8);
LAYOUT_FIELD(sti_metadata_fsm, leadership, 40, 8);
LAYOUT_FIELD(sti_metadata_fsm, describe_node, 48, 8);

LAYOUT_VALUE(STI_PROPOSAL_FREES_SPACE, 1);
LAYOUT_SIZE(sti_proposal, 40);
LAYOUT_FIELD(sti_proposal, struct_size, 0, 4);
LAYOUT_FIELD(sti_proposal, flags, 4, 4);
LAYOUT_FIELD(sti_proposal, command, 8, 8);
LAYOUT_FIELD(sti_proposal, len, 16, 8);
LAYOUT_FIELD(sti_proposal, index, 24, 8);
LAYOUT_FIELD(sti_proposal, done, 32, 8);

LAYOUT_SIZE(sti_metadata_member, 24);
LAYOUT_FIELD(sti_metadata_member, struct_size, 0, 4);
LAYOUT_FIELD(sti_metadata_member, node_id, 4, 4);
LAYOUT_FIELD(sti_metadata_member, address, 8, 8);
LAYOUT_FIELD(sti_metadata_member, voter, 16, 1);
LAYOUT_FIELD(sti_metadata_member, leader, 17, 1);

LAYOUT_SIZE(sti_metadata, 96);
LAYOUT_FIELD(sti_metadata, iface, 0, 24);
LAYOUT_FIELD(sti_metadata, open, 24, 8);
LAYOUT_FIELD(sti_metadata, close, 32, 8);
LAYOUT_FIELD(sti_metadata, propose, 40, 8);
LAYOUT_FIELD(sti_metadata, is_leader, 48, 8);
LAYOUT_FIELD(sti_metadata, note_put, 56, 8);
LAYOUT_FIELD(sti_metadata, note_get, 64, 8);
LAYOUT_FIELD(sti_metadata, members, 72, 8);
LAYOUT_FIELD(sti_metadata, resign, 80, 8);
LAYOUT_FIELD(sti_metadata, remove, 88, 8);

/* ---- replication.h */

LAYOUT_VALUE(STI_REPLICATION_MAJOR, 1);
LAYOUT_VALUE(STI_REPLICATION_MINOR, 1);
LAYOUT_VALUE(STI_REPLICATION_MANY, 1);
LAYOUT_VALUE(STI_REPLICA_MAY_WAIT, 1);

LAYOUT_SIZE(sti_replication_role, 96);
LAYOUT_FIELD(sti_replication_role, struct_size, 0, 4);
LAYOUT_FIELD(sti_replication_role, generation, 4, 4);
LAYOUT_FIELD(sti_replication_role, node, 8, 4);
LAYOUT_FIELD(sti_replication_role, leader, 12, 4);
LAYOUT_FIELD(sti_replication_role, leader_epoch, 16, 4);
LAYOUT_FIELD(sti_replication_role, partition_epoch, 20, 4);
LAYOUT_FIELD(sti_replication_role, replicas, 24, 8);
LAYOUT_FIELD(sti_replication_role, isr, 32, 8);
LAYOUT_FIELD(sti_replication_role, replica_count, 40, 4);
LAYOUT_FIELD(sti_replication_role, isr_count, 44, 4);
LAYOUT_FIELD(sti_replication_role, min_insync, 48, 4);
LAYOUT_FIELD(sti_replication_role, last_epoch, 52, 4);
LAYOUT_FIELD(sti_replication_role, log_start, 56, 8);
LAYOUT_FIELD(sti_replication_role, written_end, 64, 8);
LAYOUT_FIELD(sti_replication_role, synced_end, 72, 8);
LAYOUT_FIELD(sti_replication_role, high_watermark, 80, 8);
LAYOUT_FIELD(sti_replication_role, durable_ends, 88, 1);

LAYOUT_SIZE(sti_replica_read, 80);
LAYOUT_FIELD(sti_replica_read, struct_size, 0, 4);
LAYOUT_FIELD(sti_replica_read, flags, 4, 4);
LAYOUT_FIELD(sti_replica_read, leader_epoch, 8, 4);
LAYOUT_FIELD(sti_replica_read, last_epoch, 12, 4);
LAYOUT_FIELD(sti_replica_read, read, 16, 8);
LAYOUT_FIELD(sti_replica_read, wait_us, 24, 4);
LAYOUT_FIELD(sti_replica_read, diverging_epoch, 28, 4);
LAYOUT_FIELD(sti_replica_read, diverging_offset, 32, 8);
LAYOUT_FIELD(sti_replica_read, high_watermark, 40, 8);
LAYOUT_FIELD(sti_replica_read, log_start, 48, 8);
LAYOUT_FIELD(sti_replica_read, done, 56, 8);
LAYOUT_FIELD(sti_replica_read, user, 64, 8);
LAYOUT_FIELD(sti_replica_read, state, 72, 8);

LAYOUT_SIZE(sti_replica_append, 48);
LAYOUT_FIELD(sti_replica_append, struct_size, 0, 4);
LAYOUT_FIELD(sti_replica_append, leader_epoch, 4, 4);
LAYOUT_FIELD(sti_replica_append, slices, 8, 8);
LAYOUT_FIELD(sti_replica_append, slice_count, 16, 4);
LAYOUT_FIELD(sti_replica_append, last_epoch, 20, 4);
LAYOUT_FIELD(sti_replica_append, end_offset, 24, 8);
LAYOUT_FIELD(sti_replica_append, done, 32, 8);
LAYOUT_FIELD(sti_replica_append, user, 40, 8);

LAYOUT_SIZE(sti_replica_part, 72);
LAYOUT_FIELD(sti_replica_part, struct_size, 0, 4);
LAYOUT_FIELD(sti_replica_part, flags, 4, 4);
LAYOUT_FIELD(sti_replica_part, offset, 8, 8);
LAYOUT_FIELD(sti_replica_part, end_offset, 16, 8);
LAYOUT_FIELD(sti_replica_part, max_bytes, 24, 8);
LAYOUT_FIELD(sti_replica_part, log_start, 32, 8);
LAYOUT_FIELD(sti_replica_part, digest, 40, 4);
LAYOUT_FIELD(sti_replica_part, slice_count, 44, 4);
LAYOUT_FIELD(sti_replica_part, slices, 48, 8);
LAYOUT_FIELD(sti_replica_part, done, 56, 8);
LAYOUT_FIELD(sti_replica_part, user, 64, 8);

LAYOUT_SIZE(sti_replica_truncate, 48);
LAYOUT_FIELD(sti_replica_truncate, struct_size, 0, 4);
LAYOUT_FIELD(sti_replica_truncate, leader_epoch, 4, 4);
LAYOUT_FIELD(sti_replica_truncate, diverging_offset, 8, 8);
LAYOUT_FIELD(sti_replica_truncate, diverging_epoch, 16, 4);
LAYOUT_FIELD(sti_replica_truncate, reserved, 20, 4);
LAYOUT_FIELD(sti_replica_truncate, log_start, 24, 8);
LAYOUT_FIELD(sti_replica_truncate, done, 32, 8);
LAYOUT_FIELD(sti_replica_truncate, user, 40, 8);

LAYOUT_SIZE(sti_isr_change, 56);
LAYOUT_FIELD(sti_isr_change, struct_size, 0, 4);
LAYOUT_FIELD(sti_isr_change, partition_epoch, 4, 4);
LAYOUT_FIELD(sti_isr_change, isr, 8, 8);
LAYOUT_FIELD(sti_isr_change, incarnations, 16, 8);
LAYOUT_FIELD(sti_isr_change, lost, 24, 8);
LAYOUT_FIELD(sti_isr_change, isr_count, 32, 4);
LAYOUT_FIELD(sti_isr_change, lost_count, 36, 4);
LAYOUT_FIELD(sti_isr_change, done, 40, 8);
LAYOUT_FIELD(sti_isr_change, user, 48, 8);

LAYOUT_SIZE(sti_replication_ops, 64);
LAYOUT_FIELD(sti_replication_ops, struct_size, 0, 4);
LAYOUT_FIELD(sti_replication_ops, reserved, 4, 4);
LAYOUT_FIELD(sti_replication_ops, set_high_watermark, 8, 8);
LAYOUT_FIELD(sti_replication_ops, set_log_start, 16, 8);
LAYOUT_FIELD(sti_replication_ops, read, 24, 8);
LAYOUT_FIELD(sti_replication_ops, append, 32, 8);
LAYOUT_FIELD(sti_replication_ops, truncate, 40, 8);
LAYOUT_FIELD(sti_replication_ops, change_isr, 48, 8);
LAYOUT_FIELD(sti_replication_ops, digest, 56, 8);

LAYOUT_SIZE(sti_replication_open, 64);
LAYOUT_FIELD(sti_replication_open, struct_size, 0, 4);
LAYOUT_FIELD(sti_replication_open, partition, 4, 4);
LAYOUT_FIELD(sti_replication_open, topic, 8, 8);
LAYOUT_FIELD(sti_replication_open, topic_id, 16, 16);
LAYOUT_FIELD(sti_replication_open, owner, 32, 8);
LAYOUT_FIELD(sti_replication_open, role, 40, 8);
LAYOUT_FIELD(sti_replication_open, ops, 48, 8);
LAYOUT_FIELD(sti_replication_open, ctx, 56, 8);

LAYOUT_SIZE(sti_replication_node, 32);
LAYOUT_FIELD(sti_replication_node, struct_size, 0, 4);
LAYOUT_FIELD(sti_replication_node, node_id, 4, 4);
LAYOUT_FIELD(sti_replication_node, address, 8, 8);
LAYOUT_FIELD(sti_replication_node, incarnation, 16, 8);
LAYOUT_FIELD(sti_replication_node, up, 24, 1);

LAYOUT_SIZE(sti_replication, 112);
LAYOUT_FIELD(sti_replication, iface, 0, 24);
LAYOUT_FIELD(sti_replication, nodes, 24, 8);
LAYOUT_FIELD(sti_replication, throttle, 32, 8);
LAYOUT_FIELD(sti_replication, batch_bytes_max, 40, 8);
LAYOUT_FIELD(sti_replication, open, 48, 8);
LAYOUT_FIELD(sti_replication, role, 56, 8);
LAYOUT_FIELD(sti_replication, progress, 64, 8);
LAYOUT_FIELD(sti_replication, replicated_start, 72, 8);
LAYOUT_FIELD(sti_replication, fetch_part, 80, 8);
LAYOUT_FIELD(sti_replication, close, 88, 8);
LAYOUT_FIELD(sti_replication, can_redirect, 96, 8);
LAYOUT_FIELD(sti_replication, serve_until, 104, 8);

/* ---- transport.h */

LAYOUT_VALUE(STI_TRANSPORT_MAJOR, 1);
LAYOUT_VALUE(STI_TRANSPORT_MINOR, 0);

LAYOUT_SIZE(sti_endpoint, 16);
LAYOUT_FIELD(sti_endpoint, struct_size, 0, 4);
LAYOUT_FIELD(sti_endpoint, port, 4, 4);
LAYOUT_FIELD(sti_endpoint, host, 8, 8);

LAYOUT_SIZE(sti_transport, 40);
LAYOUT_FIELD(sti_transport, iface, 0, 24);
LAYOUT_FIELD(sti_transport, endpoint, 24, 8);
LAYOUT_FIELD(sti_transport, offers, 32, 8);

/* ---- peer.h */

LAYOUT_VALUE(STI_PEER_MAJOR, 1);
LAYOUT_VALUE(STI_PEER_MINOR, 1);
LAYOUT_VALUE(STI_PEER_DIAL_URGENT, 0x1u);
LAYOUT_VALUE(STI_PEER_REMOTE, 1);
LAYOUT_VALUE(STI_PEER_NAME_MAX, 63);
LAYOUT_VALUE(STI_PEER_SLICE_MAX, 1024);
LAYOUT_VALUE(STI_PEER_DOWN, 0);
LAYOUT_VALUE(STI_PEER_UP, 1);
LAYOUT_VALUE(STI_PEER_GONE, 2);

LAYOUT_SIZE(sti_peer_event, 32);
LAYOUT_FIELD(sti_peer_event, struct_size, 0, 4);
LAYOUT_FIELD(sti_peer_event, state, 4, 4);
LAYOUT_FIELD(sti_peer_event, node_id, 8, 4);
LAYOUT_FIELD(sti_peer_event, reserved, 12, 4);
LAYOUT_FIELD(sti_peer_event, incarnation, 16, 8);
LAYOUT_FIELD(sti_peer_event, err, 24, 8);

LAYOUT_SIZE(sti_peer_incoming, 56);
LAYOUT_FIELD(sti_peer_incoming, struct_size, 0, 4);
LAYOUT_FIELD(sti_peer_incoming, from_node, 4, 4);
LAYOUT_FIELD(sti_peer_incoming, service, 8, 8);
LAYOUT_FIELD(sti_peer_incoming, method, 16, 8);
LAYOUT_FIELD(sti_peer_incoming, request, 24, 8);
LAYOUT_FIELD(sti_peer_incoming, request_count, 32, 4);
LAYOUT_FIELD(sti_peer_incoming, timeout_ms, 36, 4);
LAYOUT_FIELD(sti_peer_incoming, response_bytes_max, 40, 8);
LAYOUT_FIELD(sti_peer_incoming, user, 48, 8);

LAYOUT_SIZE(sti_peer_service, 32);
LAYOUT_FIELD(sti_peer_service, struct_size, 0, 4);
LAYOUT_FIELD(sti_peer_service, reserved, 4, 4);
LAYOUT_FIELD(sti_peer_service, name, 8, 8);
LAYOUT_FIELD(sti_peer_service, handle, 16, 8);
LAYOUT_FIELD(sti_peer_service, ctx, 24, 8);

LAYOUT_SIZE(sti_peer_dial, 40);
LAYOUT_FIELD(sti_peer_dial, struct_size, 0, 4);
LAYOUT_FIELD(sti_peer_dial, node_id, 4, 4);
LAYOUT_FIELD(sti_peer_dial, address, 8, 8);
LAYOUT_FIELD(sti_peer_dial, state, 16, 8);
LAYOUT_FIELD(sti_peer_dial, ctx, 24, 8);
LAYOUT_FIELD(sti_peer_dial, flags, 32, 8);

LAYOUT_SIZE(sti_peer_call, 64);
LAYOUT_FIELD(sti_peer_call, struct_size, 0, 4);
LAYOUT_FIELD(sti_peer_call, timeout_ms, 4, 4);
LAYOUT_FIELD(sti_peer_call, service, 8, 8);
LAYOUT_FIELD(sti_peer_call, method, 16, 8);
LAYOUT_FIELD(sti_peer_call, request, 24, 8);
LAYOUT_FIELD(sti_peer_call, request_count, 32, 4);
LAYOUT_FIELD(sti_peer_call, response_count, 36, 4);
LAYOUT_FIELD(sti_peer_call, response, 40, 8);
LAYOUT_FIELD(sti_peer_call, done, 48, 8);
LAYOUT_FIELD(sti_peer_call, user, 56, 8);

LAYOUT_SIZE(sti_peer_info, 48);
LAYOUT_FIELD(sti_peer_info, struct_size, 0, 4);
LAYOUT_FIELD(sti_peer_info, calls_max, 4, 4);
LAYOUT_FIELD(sti_peer_info, address, 8, 8);
LAYOUT_FIELD(sti_peer_info, message_bytes_max, 16, 8);
LAYOUT_FIELD(sti_peer_info, bytes_max, 24, 8);
LAYOUT_FIELD(sti_peer_info, authenticated, 32, 1);
LAYOUT_FIELD(sti_peer_info, threads, 40, 8);

LAYOUT_SIZE(sti_peer, 96);
LAYOUT_FIELD(sti_peer, iface, 0, 24);
LAYOUT_FIELD(sti_peer, serve, 24, 8);
LAYOUT_FIELD(sti_peer, withdraw, 32, 8);
LAYOUT_FIELD(sti_peer, respond, 40, 8);
LAYOUT_FIELD(sti_peer, dial, 48, 8);
LAYOUT_FIELD(sti_peer, call, 56, 8);
LAYOUT_FIELD(sti_peer, cancel, 64, 8);
LAYOUT_FIELD(sti_peer, sever, 72, 8);
LAYOUT_FIELD(sti_peer, hang_up, 80, 8);
LAYOUT_FIELD(sti_peer, info, 88, 8);

/* ---- peer_sim.h */

LAYOUT_VALUE(STI_PEER_SIM_MAJOR, 0);
LAYOUT_VALUE(STI_PEER_SIM_MINOR, 3);

LAYOUT_SIZE(sti_peer_sim_weather, 32);
LAYOUT_FIELD(sti_peer_sim_weather, struct_size, 0, 4);
LAYOUT_FIELD(sti_peer_sim_weather, lost_per_million, 4, 4);
LAYOUT_FIELD(sti_peer_sim_weather, delay_min_us, 8, 8);
LAYOUT_FIELD(sti_peer_sim_weather, delay_max_us, 16, 8);
LAYOUT_FIELD(sti_peer_sim_weather, detect_us, 24, 8);

LAYOUT_SIZE(sti_peer_sim_trace, 32);
LAYOUT_FIELD(sti_peer_sim_trace, struct_size, 0, 4);
LAYOUT_FIELD(sti_peer_sim_trace, reserved, 4, 4);
LAYOUT_FIELD(sti_peer_sim_trace, hash, 8, 8);
LAYOUT_FIELD(sti_peer_sim_trace, events, 16, 8);
LAYOUT_FIELD(sti_peer_sim_trace, broken, 24, 8);

LAYOUT_SIZE(sti_peer_sim, 72);
LAYOUT_FIELD(sti_peer_sim, iface, 0, 24);
LAYOUT_FIELD(sti_peer_sim, weather, 24, 8);
LAYOUT_FIELD(sti_peer_sim, cut, 32, 8);
LAYOUT_FIELD(sti_peer_sim, heal, 40, 8);
LAYOUT_FIELD(sti_peer_sim, trace, 48, 8);
LAYOUT_FIELD(sti_peer_sim, die, 56, 8);
LAYOUT_FIELD(sti_peer_sim, limit_rate, 64, 8);

/* ---- metrics.h */

LAYOUT_VALUE(STI_METRICS_MAJOR, 1);
LAYOUT_VALUE(STI_METRICS_MINOR, 0);

LAYOUT_SIZE(sti_metrics, 32);
LAYOUT_FIELD(sti_metrics, iface, 0, 24);
LAYOUT_FIELD(sti_metrics, export_now, 24, 8);

/* ---- auth.h */

LAYOUT_VALUE(STI_RESOURCE_CLUSTER, 1);
LAYOUT_VALUE(STI_RESOURCE_TOPIC, 2);
LAYOUT_VALUE(STI_RESOURCE_GROUP, 3);
LAYOUT_VALUE(STI_OP_READ, 1);
LAYOUT_VALUE(STI_OP_WRITE, 2);
LAYOUT_VALUE(STI_OP_CREATE, 3);
LAYOUT_VALUE(STI_OP_DELETE, 4);
LAYOUT_VALUE(STI_OP_ALTER, 5);
LAYOUT_VALUE(STI_OP_DESCRIBE, 6);
LAYOUT_VALUE(STI_OP_CLUSTER_ACTION, 7);
LAYOUT_VALUE(STI_OP_DESCRIBE_CONFIGS, 9);
LAYOUT_VALUE(STI_OP_ALTER_CONFIGS, 10);
LAYOUT_VALUE(STI_OP_IDEMPOTENT_WRITE, 11);
LAYOUT_VALUE(STI_AUTH_MAJOR, 0);
LAYOUT_VALUE(STI_AUTH_MINOR, 6);
LAYOUT_VALUE(STI_PRINCIPAL_MAX, 255);

LAYOUT_SIZE(sti_credentials, 72);
LAYOUT_FIELD(sti_credentials, struct_size, 0, 4);
LAYOUT_FIELD(sti_credentials, secret_len, 4, 4);
LAYOUT_FIELD(sti_credentials, mechanism, 8, 8);
LAYOUT_FIELD(sti_credentials, identity, 16, 8);
LAYOUT_FIELD(sti_credentials, secret, 24, 8);
LAYOUT_FIELD(sti_credentials, peer, 32, 8);
LAYOUT_FIELD(sti_credentials, listener, 40, 8);
LAYOUT_FIELD(sti_credentials, connection, 48, 8);
LAYOUT_FIELD(sti_credentials, target, 56, 8);
LAYOUT_FIELD(sti_credentials, encrypted, 64, 1);

LAYOUT_SIZE(sti_auth, 80);
LAYOUT_FIELD(sti_auth, iface, 0, 24);
LAYOUT_FIELD(sti_auth, authenticate, 24, 8);
LAYOUT_FIELD(sti_auth, authorize, 32, 8);
LAYOUT_FIELD(sti_auth, load, 40, 8);
LAYOUT_FIELD(sti_auth, manage, 48, 8);
LAYOUT_FIELD(sti_auth, reachable, 56, 8);
LAYOUT_FIELD(sti_auth, login, 64, 8);
LAYOUT_FIELD(sti_auth, exchange, 72, 8);

LAYOUT_SIZE(sti_token, 776);
LAYOUT_FIELD(sti_token, expires_in_ms, 0, 8);
LAYOUT_FIELD(sti_token, principal, 8, 256);
LAYOUT_FIELD(sti_token, text, 264, 512);

LAYOUT_SIZE(sti_acl, 32);
LAYOUT_FIELD(sti_acl, struct_size, 0, 4);
LAYOUT_FIELD(sti_acl, resource, 4, 4);
LAYOUT_FIELD(sti_acl, principal, 8, 8);
LAYOUT_FIELD(sti_acl, name, 16, 8);
LAYOUT_FIELD(sti_acl, operation, 24, 4);
LAYOUT_FIELD(sti_acl, deny, 28, 1);

LAYOUT_SIZE(sti_access_command, 120);
LAYOUT_FIELD(sti_access_command, struct_size, 0, 4);
LAYOUT_FIELD(sti_access_command, operation, 4, 4);
LAYOUT_FIELD(sti_access_command, flags, 8, 4);
LAYOUT_FIELD(sti_access_command, user, 16, 8);
LAYOUT_FIELD(sti_access_command, password, 24, 8);
LAYOUT_FIELD(sti_access_command, acls, 32, 8);
LAYOUT_FIELD(sti_access_command, acl_count, 40, 4);
LAYOUT_FIELD(sti_access_command, filter_count, 44, 4);
LAYOUT_FIELD(sti_access_command, filters, 48, 8);
LAYOUT_FIELD(sti_access_command, verifier, 56, 8);
LAYOUT_FIELD(sti_access_command, quota, 64, 8);
LAYOUT_FIELD(sti_access_command, visit_user, 72, 8);
LAYOUT_FIELD(sti_access_command, visit_acl, 80, 8);
LAYOUT_FIELD(sti_access_command, visit_found, 88, 8);
LAYOUT_FIELD(sti_access_command, visit_verifier, 96, 8);
LAYOUT_FIELD(sti_access_command, visit_quota, 104, 8);
LAYOUT_FIELD(sti_access_command, arg, 112, 8);

LAYOUT_SIZE(sti_exchange, 4360);
LAYOUT_FIELD(sti_exchange, struct_size, 0, 4);
LAYOUT_FIELD(sti_exchange, reply_len, 4, 4);
LAYOUT_FIELD(sti_exchange, complete, 8, 1);
LAYOUT_FIELD(sti_exchange, identity, 9, 256);
LAYOUT_FIELD(sti_exchange, reply, 265, 1535);
LAYOUT_FIELD(sti_exchange, state, 1800, 2560);

LAYOUT_SIZE(sti_acl_filter, 40);
LAYOUT_FIELD(sti_acl_filter, struct_size, 0, 4);
LAYOUT_FIELD(sti_acl_filter, resources, 4, 4);
LAYOUT_FIELD(sti_acl_filter, principal, 8, 8);
LAYOUT_FIELD(sti_acl_filter, name, 16, 8);
LAYOUT_FIELD(sti_acl_filter, match, 24, 4);
LAYOUT_FIELD(sti_acl_filter, operation, 28, 4);
LAYOUT_FIELD(sti_acl_filter, allow, 32, 1);
LAYOUT_FIELD(sti_acl_filter, deny, 33, 1);

LAYOUT_SIZE(sti_verifier, 40);
LAYOUT_FIELD(sti_verifier, struct_size, 0, 4);
LAYOUT_FIELD(sti_verifier, iterations, 4, 4);
LAYOUT_FIELD(sti_verifier, mechanism, 8, 8);
LAYOUT_FIELD(sti_verifier, salt, 16, 8);
LAYOUT_FIELD(sti_verifier, salted_password, 24, 8);
LAYOUT_FIELD(sti_verifier, salt_len, 32, 4);
LAYOUT_FIELD(sti_verifier, salted_password_len, 36, 4);

LAYOUT_SIZE(sti_quota, 48);
LAYOUT_FIELD(sti_quota, struct_size, 0, 4);
LAYOUT_FIELD(sti_quota, of_client_id, 4, 1);
LAYOUT_FIELD(sti_quota, name, 8, 8);
LAYOUT_FIELD(sti_quota, produce_bytes_per_s, 16, 8);
LAYOUT_FIELD(sti_quota, fetch_bytes_per_s, 24, 8);
LAYOUT_FIELD(sti_quota, request_percentage, 32, 8);
LAYOUT_FIELD(sti_quota, controller_mutation_rate, 40, 8);

LAYOUT_SIZE(sti_auth_change, 24);
LAYOUT_FIELD(sti_auth_change, version, 0, 8);
LAYOUT_FIELD(sti_auth_change, add, 8, 8);
LAYOUT_FIELD(sti_auth_change, remove, 16, 8);

/* ---- validator.h */

LAYOUT_VALUE(STI_VALIDATOR_MAJOR, 1);
LAYOUT_VALUE(STI_VALIDATOR_MINOR, 0);

LAYOUT_SIZE(sti_validation, 64);
LAYOUT_FIELD(sti_validation, struct_size, 0, 4);
LAYOUT_FIELD(sti_validation, partition, 4, 4);
LAYOUT_FIELD(sti_validation, topic, 8, 8);
LAYOUT_FIELD(sti_validation, config, 16, 8);
LAYOUT_FIELD(sti_validation, principal, 24, 8);
LAYOUT_FIELD(sti_validation, client, 32, 8);
LAYOUT_FIELD(sti_validation, received_us, 40, 8);
LAYOUT_FIELD(sti_validation, records, 48, 8);
LAYOUT_FIELD(sti_validation, record, 56, 4);
LAYOUT_FIELD(sti_validation, retry_after_ms, 60, 4);

LAYOUT_SIZE(sti_validator, 40);
LAYOUT_FIELD(sti_validator, iface, 0, 24);
LAYOUT_FIELD(sti_validator, configure, 24, 8);
LAYOUT_FIELD(sti_validator, check, 32, 8);

/* ---- assignment.h */

LAYOUT_VALUE(STI_ASSIGNMENT_MAJOR, 1);
LAYOUT_VALUE(STI_ASSIGNMENT_MINOR, 0);
LAYOUT_VALUE(STI_ASSIGNMENT_BALANCED, 1);
LAYOUT_VALUE(STI_ASSIGNMENT_STICKY, 2);
LAYOUT_VALUE(STI_ASSIGNMENT_COPARTITIONED, 4);
LAYOUT_VALUE(STI_ASSIGNMENT_NOBODY, 4294967295);

LAYOUT_SIZE(sti_assignment_topic, 24);
LAYOUT_FIELD(sti_assignment_topic, struct_size, 0, 4);
LAYOUT_FIELD(sti_assignment_topic, first, 4, 4);
LAYOUT_FIELD(sti_assignment_topic, partition_count, 8, 4);
LAYOUT_FIELD(sti_assignment_topic, reserved, 12, 4);
LAYOUT_FIELD(sti_assignment_topic, name, 16, 8);

LAYOUT_SIZE(sti_assignment_member, 32);
LAYOUT_FIELD(sti_assignment_member, struct_size, 0, 4);
LAYOUT_FIELD(sti_assignment_member, topic_count, 4, 4);
LAYOUT_FIELD(sti_assignment_member, member_id, 8, 8);
LAYOUT_FIELD(sti_assignment_member, instance_id, 16, 8);
LAYOUT_FIELD(sti_assignment_member, topics, 24, 8);

LAYOUT_SIZE(sti_assignment_input, 40);
LAYOUT_FIELD(sti_assignment_input, struct_size, 0, 4);
LAYOUT_FIELD(sti_assignment_input, member_count, 4, 4);
LAYOUT_FIELD(sti_assignment_input, topic_count, 8, 4);
LAYOUT_FIELD(sti_assignment_input, partition_count, 12, 4);
LAYOUT_FIELD(sti_assignment_input, members, 16, 8);
LAYOUT_FIELD(sti_assignment_input, topics, 24, 8);
LAYOUT_FIELD(sti_assignment_input, current, 32, 8);

LAYOUT_SIZE(sti_assignment, 32);
LAYOUT_FIELD(sti_assignment, iface, 0, 24);
LAYOUT_FIELD(sti_assignment, assign, 24, 8);

/* ---- objects.h */

LAYOUT_VALUE(STI_OBJECTS_MAJOR, 1);
LAYOUT_VALUE(STI_OBJECTS_MINOR, 0);
LAYOUT_VALUE(STI_OBJECTS_KEY_MAX, 512);
LAYOUT_VALUE(STI_OBJECTS_PART_MAX, 255);

LAYOUT_SIZE(sti_objects_call, 80);
LAYOUT_FIELD(sti_objects_call, struct_size, 0, 4);
LAYOUT_FIELD(sti_objects_call, timeout_ms, 4, 4);
LAYOUT_FIELD(sti_objects_call, key, 8, 8);
LAYOUT_FIELD(sti_objects_call, slices, 16, 8);
LAYOUT_FIELD(sti_objects_call, slice_count, 24, 4);
LAYOUT_FIELD(sti_objects_call, reserved, 28, 4);
LAYOUT_FIELD(sti_objects_call, buffer, 32, 8);
LAYOUT_FIELD(sti_objects_call, pos, 40, 8);
LAYOUT_FIELD(sti_objects_call, len, 48, 8);
LAYOUT_FIELD(sti_objects_call, object_len, 56, 8);
LAYOUT_FIELD(sti_objects_call, visit, 64, 8);
LAYOUT_FIELD(sti_objects_call, done, 72, 8);

LAYOUT_SIZE(sti_objects, 72);
LAYOUT_FIELD(sti_objects, iface, 0, 24);
LAYOUT_FIELD(sti_objects, put, 24, 8);
LAYOUT_FIELD(sti_objects, get, 32, 8);
LAYOUT_FIELD(sti_objects, list, 40, 8);
LAYOUT_FIELD(sti_objects, remove, 48, 8);
LAYOUT_FIELD(sti_objects, cancel, 56, 8);
LAYOUT_FIELD(sti_objects, location, 64, 8);

#endif /* STREAMIT_LAYOUT_INTERFACES_H */
