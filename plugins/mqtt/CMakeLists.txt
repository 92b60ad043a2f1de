streamit_plugin(mqtt plugin.c connect.c headers.c index.c names.c packet.c publish.c session.c stamp.c store.c subscribe.c
  LINK streamit_batch Threads::Threads)
