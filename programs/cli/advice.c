/* advice.c -- the consequence and the remedy of each kind of finding; see advice.h. */
#include "advice.h"

#include <stdcountof.h>

static const char free_disk[] =
    "Enlarge the disk or its quota, delete other files if inodes are scarce, or lower retention.ms "
    "or retention.bytes of large topics. "
    "Tiered topics "
    "free their space as soon as they can upload. If nothing is freed, end old transactions with "
    "`streamit transaction abort`, and set min.insync.replicas=1 on topics that are below it, "
    "until their replicas are in sync. `streamit topic delete` always frees space.";

static const char fix_address[] =
    "Set advertised_host and advertised_port of this listener to an address that clients can "
    "reach, and open or publish that port. Run this command where the clients run.";

static const char fix_clocks[] = "Synchronise the clocks of all nodes, for example with chrony.";

static const char until_repaired[] = "Until the repair, these partitions have fewer copies.";

/* The entries "condition" and "risk" cover node conditions that have no entry of their own. */
const struct advice advice[] = {
    {"no_controller", true, "Topics, leaders and replicas cannot change.",
     "Start the voters that are down: more than half of them must work. If they run, this node is "
     "cut off: ask another one."},
    {"data_folder", true, "The node cannot start, or cannot store anything.",
     "Give the folder to the user that runs the node (chown), and run this command as that user."},
    {"storage_folder", true, "The node does not start without the partitions in this folder.",
     "Mount the disk that the option `folder` of the storage instance names."},
    {"no_leader", true, "These partitions can be neither written nor read.",
     "Start the nodes that have their replicas. `streamit topic describe` names them. If they are "
     "lost permanently, replace or remove them, and give up the missing records with "
     "`streamit topic elect-leaders --topic T --allow-data-loss`."},
    {"no_complete_replica", true,
     "These partitions can be neither written nor read. No replica is known to have all records, "
     "for example after a node was restored or replaced.",
     "Start all nodes that have their replicas, and mount their disks: one may have the only copy. "
     "If that is not possible, stop the nodes whose disk is dead, and accept the loss with "
     "`streamit topic elect-leaders --topic T --allow-data-loss`."},
    {"cluster", true, "The node serves only what needs no election, and cannot change topics.",
     "Start the other nodes, and check the network between the nodes (plugins.peer_grpc.port)."},
    {"disk_hangs", true, "Partitions without another replica in sync take no records.",
     "Check the disk or volume of node.data_dir, and the kernel log. The node joins again by "
     "itself when the disk responds."},
    {"disk_failed", true,
     "Other replicas serve the partitions of this disk. Those without one may be unavailable.",
     "Check the disk and the kernel log. Mount or replace the disk, and restart the node."},
    {"journal_missing", true,
     "Partitions without another replica may have lost acknowledged records.",
     "The log event records_may_be_lost names the partitions. Check the file system. A restart "
     "clears this finding."},
    {"offline_partitions", true, "This node stores no new records in these partitions.",
     "The log event partition_offline has the reason. See \"When a write fails\" and \"When stored "
     "data is corrupt\" in docs/reference/OPERATIONS.md."},
    {"orphaned_topics", true, "Clients cannot read these topics. The node keeps their records.",
     "Restore the metadata from a newer backup, or delete their folders. See \"Topics that the "
     "metadata has lost\" in docs/reference/OPERATIONS.md."},
    {"metadata_behind", true, "The node does not learn of new leaders and topics.",
     "Check its load, and the disk or volume of node.data_dir."},
    {"followers_lost", true, "Other nodes lead its partitions, and its replicas may fall behind.",
     "Check that all nodes reach its plugins.peer_grpc.port. It leads again by itself when they "
     "do."},
    {"node_down", true, "Its replicas fall behind, and another failure can stop partitions.",
     "Look at its log. Start it again, or fix its disk or its network."},
    {"node_down:empty", true, "It has no replicas, so no partition waits for it.",
     "Look at its log, and start it again. If it will not return, run `streamit node remove` "
     "with its id."},
    {"node_unreachable", true, "Clients cannot use the partitions that it leads.",
     "Read the error and the node's log. Check the network, and advertised_host and "
     "advertised_port of its transport."},
    {"wrong_address", true, "Clients talk to the wrong node.",
     "Give each node an advertised_host and advertised_port of its own."},
    {"advertised_address", true,
     "Kafka clients on this machine are sent to this address, so they cannot produce or consume.",
     fix_address},
    {"listeners_differ", true,
     "Clients of this listener get no address of that node, and may fail with NOT_LEADER.",
     "Give each transport instance the same name on all nodes. To swap its plugin, change only "
     "`file`. See docs/guides/swapping-plugins.md."},
    {"validator_missing", true,
     "Producers cannot write to the partitions of this topic that the node leads.",
     "Add the instance to the configuration of the node, and run `streamit reload` there."},
    {"schema_registry", true,
     "Records with a schema id that the node has not cached cannot be written.",
     "Check that the registry runs, and check url, ca_file and credentials of the validator."},
    {"reload_failed", true, "The node uses its old options, and may not start again.",
     "Correct the configuration, and run `streamit reload`, which shows the error."},
    {"plugin_stalled", true, "The topics or groups that need this plugin may have to wait.",
     "Replace the plugin with `streamit reload`, and tell its author. Only a restart ends the "
     "call."},
    {"mqtt_retained", true, "Retained MQTT messages are refused, or subscribers get old ones.",
     "Fix what the detail names, such as the partition or a rule that denies the plugin. The "
     "condition ends with the next request that succeeds."},
    {"mqtt_sessions", true,
     "New subscriptions of persistent sessions are refused, and clients may get messages again.",
     "Fix what the detail names, such as the partition, the disk or a rule that denies the "
     "plugin."},
    {"mqtt_reader", true, "MQTT subscribers wait for these records, and new filters are refused.",
     "Fix what the detail names, such as a rule that denies the plugin. The node keeps trying."},
    {"mqtt_records_lost", true, "These clients have missed any messages among those records.",
     "Raise the retention of the topic. The log event mqtt_records_lost names each client. This is "
     "shown for a day, or until a restart."},
    {"plugin_not_stopped", true, "The old instance keeps its memory, threads and files.",
     "Restart the node when that suits you, and tell the author of the plugin."},
    {"restart_needed", true, "The node does not run as its configuration says.",
     "Restart the node, or undo the changes and run `streamit reload`."},
    {"disk_full", true, "The node refuses records.", free_disk},
    {"disk", true, "Topics cannot be created until space is freed.", free_disk},
    {"below_min_insync", true, "These partitions refuse records that are sent with acks=quorum.",
     "First fix partitions without a leader, if any. Start the nodes that are down, or wait "
     "until their replicas have caught up."},
    {"users_ignored", true, "Everybody who can connect to this node bypasses the rules.",
     "Set broker.auth and its plugin as on the other nodes, and restart the node."},
    {"tls", true, "New TLS connections fail once the certificate in use has expired.",
     "Replace the files tls_certificate, tls_key or tls_ca of this listener; no restart is needed. "
     "See \"Renew a certificate\" in docs/guides/tls.md."},
    {"tls_crl", true, "A revoked certificate may still be accepted, or this node is refused.",
     "Replace the file tls_crl, or the revoked certificate; no restart is needed. "
     "See \"Revoke a certificate\" in docs/guides/tls.md."},
    {"audit_log", true, "Lines that wait in memory are lost when the node stops.",
     "Make node.audit_log writable for the node, or free space on its disk. The log event "
     "audit_log_failed has the reason."},
    {"no_superuser", true, "Without a superuser, nobody can create the first users and rules.",
     "Check superusers and superuser_password_file of plugins.auth_acl, and that the cluster has "
     "a controller. The node keeps trying."},
    {"data_in_memory", true, "All records are lost when the machine restarts.",
     "Set node.data_dir to a folder on a disk."},
    {"open_files", true,
     "Each connection and active partition needs a file. Without files the node refuses clients.",
     "Raise the limit: LimitNOFILE in the systemd unit, --ulimit nofile of a container, or "
     "`ulimit -n`."},
    {"address_space", true, "Segments are mapped into memory. Without room, reads and writes fail.",
     "Remove the limit: `ulimit -v unlimited`, or LimitAS in the systemd unit."},
    {"file_size", true, "Appends fail when a segment reaches the limit.",
     "Remove the limit: `ulimit -f unlimited`, or LimitFSIZE in the systemd unit."},
    {"clock", true, "Times of records, retention by time and reads from a time are wrong.",
     fix_clocks},
    {"move_blocked", true,
     "These replicas work, but stay in their old storage. If that is memory, transactions cannot "
     "commit on them.",
     "Add the storage instance to the node, or free space in it. The node keeps trying. To give "
     "up, set the old name again: `streamit topic alter TOPIC --config storage=OLD`."},
    {"copy_paused", true, "Moves to this node wait, so that its disk keeps room for producers.",
     "Free space on the node; the moves then continue. To give up, run `streamit topic reassign "
     "--cancel`."},
    {"disk_low", true, "The node slows down producers, and will refuse records soon.", free_disk},
    {"under_replicated", true, "Fewer copies exist than the topic asks for.",
     "First fix partitions without a leader, if any. Start the nodes that are down. If none is, "
     "look at the disk and the network of the slowest. Its limits must be above the rate of new "
     "records: `streamit topic reassign --rate` during a move or on a replaced node, and "
     "plugins.replication_isr.catch_up_bytes_per_s."},
    {"catching_up", true, "Its partitions have fewer copies, so a restart can stop them.",
     "Wait. On a replaced node, `streamit topic reassign --rate` limits the copying. A partition "
     "without a leader cannot catch up: fix it first."},
    {"object_store", true,
     "Records that are only in the store cannot be read. Nothing is uploaded, so the disks fill.",
     "Check the store, and the address, bucket, prefix or folder and credentials of the plugin "
     "that broker.objects names. All nodes must use the same store. See "
     "\"When the object store fails\" in docs/reference/OPERATIONS.md."},
    {"remote_upload", true, "Records that are not uploaded stay on the disks, which can fill.",
     "Check the store, and that the node may write to it. The node keeps trying; "
     "`streamit topic upload T` shows the error. See docs/reference/OPERATIONS.md."},
    {"remote_data", true, "Consumers of the topic cannot read these records.",
     "`streamit topic verify-remote T --records` names the offsets. Put the objects back from a "
     "backup, or give the records up with `streamit topic delete-records`. This is shown for an "
     "hour. See \"A corrupt object\" in docs/reference/OPERATIONS.md."},
    {"remote_set_aside", true,
     "The topic works, but the store may have records that its consumers do not get.",
     "Delete nothing. `streamit topic list-remote T` shows these records under another id. Read "
     "them with `streamit topic restore T --as T2 --id ID`, before the retention of T deletes the "
     "older ones. This is shown for an hour. See \"An old cluster state\" in "
     "docs/guides/tiered-storage.md."},
    {"dead_letters", true,
     "The failed records stay unfinished. When a partition has share.partition.max.record.locks of "
     "them, the queue group gets no new records from it.",
     "Create or fix the dead-letter topic. The user who has set it needs write on it, and read "
     "on the source. The node keeps trying. See StreamItDeadLettersFailing in "
     "docs/reference/OPERATIONS.md."},
    {"forwarder_away", true, "The records wait in their topics until retention deletes them.",
     "Check the target and the network. Its address is the option `url`, or `to` with "
     "`properties`. The forwarder keeps trying."},
    {"forwarder_record_refused", true, "The later records of this partition wait.",
     "Remove the cause in the reason above; the forwarder keeps trying. Or give it up with the "
     "command above. The log event forwarder_stopped has the command for each partition."},
    {"forwarder_topic_refused", true, "The records for this target wait.",
     "For a URL, check the options `url`, `credentials`, `headers` and `secret`. For a centre, "
     "check the option `target`, and that topic and its rights. The forwarder keeps trying."},
    {"forwarder_topic_missing", true,
     "If the name is misspelled, retention deletes records that were never forwarded.",
     "Correct the name and run `streamit reload`, or create the topic. `streamit topic list` shows "
     "the topics."},
    {"forwarder_schema_waits", true, "The later records of this partition wait.",
     "Check the schema registry. For a centre, also check the options `registry` and "
     "`registry_credentials`, and see \"Records with IDs of a registry\" in "
     "docs/guides/remote-site.md."},
    {"forwarder_origins_failed", true, "The centre needs these origins to drop duplicates.",
     "Remove the cause, such as a full disk or a deny rule. The forwarder keeps trying."},
    {"forwarder_records_lost", true, "The target does not get these records.",
     "The log event forwarder_records_lost has their offsets. This is shown for a day, or until a "
     "restart."},
    {"forwarder_dead_letters", true, "The target has not got these records.",
     "`streamit consume TOPIC --from beginning --format json` shows them, with the reasons in "
     "their "
     "headers. This is shown for an hour, or until a restart."},
    {"forwarder_group_failed", true, "All records wait.",
     "Remove the cause, such as a deny rule. The forwarder keeps trying."},
    {"condition", true, "The node reports that this needs attention.",
     "`streamit doctor --json` shows the name of the finding. Search for it in "
     "docs/reference/OPERATIONS.md."},

    {"follower_slow", false,
     "It stays in sync, so producers with acks=all, and consumers, wait for it in all its "
     "partitions.",
     "Check its network, disk and CPU. Until it is fixed, stop it, if this command shows that "
     "the cluster survives its loss. With a spare node, `streamit node remove` also helps. "
     "`streamit node drain` does not help, because it moves only leaders."},
    {"followers_unsynced", false,
     "Consumers can read records before they are synced, and a power failure together with the "
     "loss of a disk can take acknowledged ones.",
     "Start that node if it is down. Give it the default "
     "broker.flush_policy, and a default storage on a disk."},
    {"late_records", false, "These records take disk space for one more retention period.",
     "If their timestamps should decide, as in Kafka, run "
     "`streamit topic alter T --config retention.basis=timestamp`. That deletes them at once."},
    {"slow_syncs", false, "Producers wait for this disk, and consumers get new records later.",
     "Use a faster disk, or one that no other program keeps busy. Let producers keep more requests "
     "in flight, or send larger batches. If a power failure may take the newest records of a "
     "topic, run `streamit topic alter T --config flush.policy=onroll`. See \"A slow disk\" in "
     "docs/guides/tuning.md."},
    {"kafka_unreachable", false, "Kafka clients on this machine cannot use this listener.",
     fix_address},
    {"open_transaction", false,
     "Consumers of committed records wait until the transaction ends. More members do not help.",
     "Make its producer commit more often. If the producer will not return, use `streamit "
     "transaction abort`. See StreamItTransactionOpenTooLong in docs/reference/OPERATIONS.md."},
    {"topic_missing", false,
     "Kafka clients wait for a missing topic, often without an error. The log event topic_missing "
     "names the client.",
     "Correct the name in the client, set broker.auto_create_topics = true, or run `streamit "
     "topic create T --partitions 1`."},
    {"mqtt_topic_missing", false,
     "Messages with these names are refused, unless broker.auto_create_topics is set.",
     "Create the topic, or correct its name in `rules` or `fallback_topic` and run `streamit "
     "reload`."},
    {"mqtt_sessions_waiting", false,
     "Their messages wait in the topics, until retention deletes them or the sessions expire.",
     "Nothing, if these clients are meant to be offline. A connection with the same user and "
     "client "
     "ID and a clean start ends a session."},
    {"records_failed", false,
     "They were rejected or have used up their deliveries, and wait until their topic deletes "
     "them. A partition with 100,000 of them delivers no new records.",
     "`streamit group failed GROUP` lists them. Correct the cause, and run `streamit group retry "
     "GROUP`. `streamit group discard` gives them up."},
    {"records_dropped", false,
     "A rejected record is dropped if its partition has 50,000 failed ones, or memory is short. "
     "With broker.queue_keep_failed = false, no failed record is kept.",
     "Create a topic, and run `streamit group alter GROUP --config "
     "errors.deadletterqueue.topic.name=TOPIC`. The log event queue_records_dropped says where "
     "records were dropped; their topic keeps them until its retention ends."},
    {"records_deleted", false,
     "Records were deleted or compacted before a worker had finished them.",
     "Start workers, retry failed records in time, and keep retention.ms and retention.bytes above "
     "the longest backlog. If the group is no longer used, run `streamit group delete`. A node "
     "shows its log events queue_records_deleted and group_backlog_compacted here for a day, or "
     "until a restart."},
    {"backlog_deleted", false, "They were deleted or compacted before the plugin had sent them.",
     "Keep the plugin and its receiver running, or run `streamit group delete` if it was removed. "
     "The log events group_records_skipped and group_backlog_compacted name each group. This is "
     "shown for a day, or until a restart."},
    {"tombstones_missed", false,
     "A copy that this group keeps of the topic may still have keys that were deleted.",
     "Empty the copy, and run `streamit group reset GROUP --topic TOPIC --to beginning`. Keep "
     "delete.retention.ms above the longest pause of a reader. The log event "
     "group_tombstones_missed names each group. This is shown for a day, or until a restart."},
    {"rebalance_waits", false, "Other members may get no records until the rebalance ends.",
     "This client is probably busy with its last records, or hangs. Restart it. To shorten such "
     "waits, lower max.poll.records or max.poll.interval.ms."},
    {"repeated_rebalances", false, "Members pause at each rebalance, and may read records twice.",
     "Unless a deployment is running, look for a member that crashes, or exceeds "
     "max.poll.interval.ms. See StreamItLagGrowing in docs/reference/OPERATIONS.md."},
    {"old_transaction", false,
     "In its partitions, consumers of committed records wait, and so do retention and compaction.",
     "`streamit transaction describe` shows its partitions. If its producer will not return, end "
     "it with `streamit transaction abort`. See StreamItTransactionOpenTooLong in "
     "docs/reference/OPERATIONS.md."},
    {"thread_saturated", false,
     "The connections of such a thread wait, even if other cores are idle.",
     "`streamit client list` lists the busiest clients. If most threads are saturated, raise "
     "poller_threads of this plugin, or add cores or nodes. Otherwise spread the load over more "
     "clients and partitions."},
    {"limit_reached", false,
     "In the last five minutes, this client got less, waited, or was refused.",
     "Find out with `streamit client list` whether it needs so much. Raise the option, or give "
     "each application its own user."},
    {"limit_nearly_used", false, "Beyond the limit, clients wait or are refused.",
     "Find out with `streamit client list` whether this client needs so much. Raise the option if "
     "the node has room, or lower the share of each client. See docs/guides/limits.md."},
    {"share_nearly_used", false, "Beyond its share, this client waits or is refused.",
     "Find out with `streamit client list` whether it needs so much. Raise the option, or give "
     "each application its own user."},
    {"unclean_elections", false,
     "A replica that lacks acknowledged records may become leader. These records are then lost.",
     "streamit topic alter T --config unclean.leader.election.enable=false"},
    {"one_replica", false, "If its node fails, the data is unavailable. If its disk fails, lost.",
     "streamit topic reassign T --replication 3, or 2 if the cluster has two brokers."},
    {"one_in_sync", false,
     "With acks=quorum a record may be on the leader only, and is lost if that fails.",
     "streamit topic alter T --config min.insync.replicas=2"},
    {"no_spare_replica", false,
     "min.insync.replicas is the number of replicas: one failed node stops producers.",
     "Add a replica with `streamit topic reassign T --replication N`, or lower "
     "min.insync.replicas."},
    {"not_synced", false, "A power failure can lose the newest acknowledged records.",
     "streamit topic alter T --config flush.policy=commit, unless you accept that loss for faster "
     "writes. For all topics, remove broker.flush_policy from the configuration, and run "
     "`streamit topic alter --defaults --config flush.policy=`: commit is the default."},
    {"topic_in_memory", false, "A partition loses all its records when all its replicas restart.",
     "To keep the records, move the topic: `streamit topic alter T --config "
     "storage=storage_mmap`."},
    {"setting_without_effect", false, "The topic does not behave as this setting asks.",
     "streamit topic describe T names the settings and the reasons."},
    {"repair_waits:outage", false, until_repaired,
     "Start or replace the nodes or their disks. For each node that will not return, run "
     "`streamit node remove` with its id: that copies its replicas now. If most followers lag, "
     "reduce the load."},
    {"repair_waits:drained", false, until_repaired,
     "End the maintenance. To have the replicas replaced instead, run `streamit node undrain` with "
     "the id of the node."},
    {"repair_waits:no_room", false, until_repaired,
     "Start or replace the node or its disk. Or free that much space on the other nodes of its "
     "rack, or add one there. A repair leaves room for its copies to grow, and fills a disk to 80% "
     "at most, or to 90% for a partition "
     "below min.insync.replicas."},
    {"repair_waits:other_moves", false, until_repaired,
     "Wait. `streamit topic reassign --status` shows the moves, and `streamit topic reassign "
     "--rate 0` removes their rate limit."},
    {"repair_waits", false, until_repaired,
     "Start or replace the node or its disk. If no other node can take the replicas, add one in "
     "the same rack, or cancel the moves to this node: see `streamit topic reassign --status`, and "
     "\"Automatic repair\" in docs/guides/cluster.md."},
    {"relief_waits", false, "The node refuses records when this disk is full.",
     "Delete the files of other programs, enlarge the disk, add a node in the same rack, or lower "
     "the retention of large topics."},
    {"unbalanced", false,
     "Replicas do not move by themselves to a node that was added or has returned.",
     "Run `streamit topic reassign --balance`."},
    {"node_drained", false, "It takes no leaders, so the other nodes do its work.",
     "Unless it is being removed, run `streamit node undrain` with its id after the maintenance."},
    {"compaction_unsupported", false,
     "The topic keeps old records of each key, and may fill the storage.",
     "Move it to an engine that compacts: `streamit topic alter T --config storage=storage_mmap`."},
    {"offsets_in_memory", false, "Groups lose their offsets when all its replicas restart.",
     "The storage of this topic cannot be changed. Note the offsets before a restart and set them "
     "with `streamit group reset`, or copy the topics to a new cluster."},
    {"transactions_in_memory", false,
     "Transactions can lose their outcome when all replicas of __transaction_state restart.",
     "The storage of this topic cannot be changed. Stop the producers of transactions before a "
     "restart, or copy the topics to a new cluster."},
    {"data_in_container", false, "All records are lost when the container is removed.",
     "Mount a volume at node.data_dir."},
    {"data_on_network", false, "The node waits for the network at each write, and may hang.",
     "Use a local disk. Replication protects against its loss."},
    {"voters", false, "An even number of voters survives no more failures than one voter less.",
     "Use 3 or 5 voters: nodes of the cluster, and plugins.metadata_raft.voters_max."},
    {"no_spare_voter", false, "If this node fails, topics and leaders cannot change.",
     "Start the voters that are down: `streamit cluster describe` lists them. A cluster needs "
     "three nodes in node.cluster, and plugins.metadata_raft.voters_max of 3 or 5."},
    {"voters_in_one_rack", false, "If this rack fails, topics and leaders cannot change.",
     "Run nodes in three racks (broker.rack); one with broker.controller_only is enough for the "
     "third. The votes then move by themselves, as `streamit cluster describe` shows."},
    {"replicas_in_one_rack", false, "If that rack fails, producers stop.",
     "Run `streamit topic reassign --balance` while all nodes are up. If a rack has only dedicated "
     "controllers, add a broker there first."},
    {"too_few_racks", false, "If the rack with the most replicas fails, producers stop.",
     "Add a broker in another rack, then run `streamit topic reassign --balance`. With two brokers "
     "in each of two racks, four replicas and min.insync.replicas=2 also work."},
    {"rack_missing", false, "These nodes may fail together with a rack, which no check can see.",
     "Set broker.rack on each and restart it, then run `streamit topic reassign --balance`."},
    {"versions", false, "New features are off, and mixed versions are tested for upgrades only.",
     "Upgrade the other nodes, then run `streamit cluster finalize-upgrade`."},
    {"not_finalized", false, "The features and protections of the higher levels are off.",
     "Run `streamit cluster finalize-upgrade` when you no longer want to go back to the old "
     "version."},
    {"no_authentication", false, "Everybody who can connect may read, write and delete topics.",
     "Set broker.auth for clients and plugins.peer_grpc.tls = \"require\" for peers, or allow the "
     "ports only for trusted machines (firewall)."},
    {"unlimited_listener", false, "One client can exhaust the memory of the node.",
     "Unless you trust all clients, set `file` of that listener to transport_grpc.so, and "
     "restart."},
    {"anonymous_allowed", false, "A client can bypass the rules by not logging in.",
     "Give all clients credentials, then set plugins.auth_acl.anonymous = \"refuse\" and send "
     "SIGHUP."},
    {"rule_without_effect", false, "The rule is listed, but it allows or denies nothing.",
     "Add the rule that was meant, and remove this one. `streamit acl list` shows all rules."},
    {"quota_without_effect", false, "The quota is accepted, but it does not slow these clients.",
     "Set the quota that was meant, and remove this one with `streamit quota remove`, or from "
     "broker.quotas."},
    {"oidc_keys", false,
     "Tokens with a new key cannot log in, and removed keys are still accepted.",
     "Check that the node can reach the identity provider, and check issuer, jwks_url and ca_file "
     "in plugins.auth_oidc."},
    {"no_quotas", false, "One user can slow down all others, and fill the disk quickly.",
     "Unless you trust all users, copy the default quotas of the example etc/quotas.cfg, or use "
     "`streamit quota set --principal '*'`."},
    {"tls_expires", false, "New TLS connections will fail after that.",
     "Replace the certificate: see \"Renew a certificate\" in docs/guides/tls.md."},
    {"tls_crl_missing", false, "This listener does not check whether certificates are revoked.",
     "Set tls_crl for it too, and send SIGHUP. If it loads transport_grpc_core.so, replace that "
     "with transport_grpc.so first."},
    {"tls_key_readable", false, "Everybody who has the key can act as this node.",
     "Give the file to the user that runs the node (chown), and run `chmod 600` on it."},
    {"schemas_read_only", false, "No new schema can be registered.",
     "Once no other registry or mirror writes to the topic, run `streamit topic alter _schemas "
     "--config cleanup.policy=compact --config flush.policy=commit --config "
     "append.mode=conditional`. If it has several partitions and no schemas, delete it instead."},
    {"schemas_lost", false, "No new schema can be registered, and some may be missing.",
     "Import the lost schemas if you have them. Then choose an ID above all that records use, and "
     "send {\"id\": ID} to the registry with PUT /next-id."},
    {"memory", false, "The page cache is small, so consumers read from the disk.",
     "Give the node at least 1 GB."},
    {"swapped", false, "Requests wait until this memory was read from the disk again.",
     "Turn swap off, set vm.swappiness=1, or give the machine more memory."},
    {"open_segments", false,
     "Appends and reads must open these files again, which costs CPU and time.",
     "Raise the limit that is named. For the open files of the process, set LimitNOFILE in the "
     "systemd unit, --ulimit nofile of a container, or `ulimit -n` to twice the number of "
     "partitions and connections. Then restart the node."},
    {"memory_maps", false, "A segment that is being read can need one.",
     "sysctl -w vm.max_map_count=262144"},
    {"disk_small", false,
     "Retention deletes whole segments, of 128 MiB by default. The disk may be full before.",
     "Use a larger disk, or smaller segments (segment.bytes)."},
    {"clock_skew", false, "Times of records and retention by time are off by this much.",
     fix_clocks},
    {"risk", false, "The node reports this as a risk.",
     "`streamit doctor --json` shows the name of the finding. Search for it in "
     "docs/reference/OPERATIONS.md."},
};
const size_t advice_count = countof(advice);
_Static_assert(countof(advice) <= ADVICE_MAX, "raise ADVICE_MAX");
