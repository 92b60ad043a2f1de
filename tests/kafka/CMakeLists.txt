# Real daemons and the Kafka protocol.
streamit_scripts(kafka connections LABELS integration kafka)
streamit_scripts(kafka offsets consumer_groups classic LABELS integration kafka)
streamit_scripts(kafka topics LABELS integration kafka)
streamit_scripts(kafka records record_clients LABELS integration kafka)
streamit_scripts(kafka metadata LABELS integration kafka)
streamit_scripts(kafka tables LABELS kafka extra)
streamit_scripts(kafka oracle LABELS integration kafka extra)
streamit_scripts(kafka security LABELS integration kafka)
