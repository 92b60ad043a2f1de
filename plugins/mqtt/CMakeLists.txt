streamit_plugin(mqtt plugin.c backlog.c budget.c connect.c cursors.c deliver.c headers.c hub.c index.c lanes.c ledger.c ledger_topic.c
  names.c outbox.c packet.c publish.c replay.c replies.c report.c resume.c save.c saved.c session.c stamp.c store.c
  subscribe.c tree.c watches.c wills.c
  LINK streamit_batch streamit_engine Threads::Threads)
