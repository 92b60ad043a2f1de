# Consumer groups on real daemons.
streamit_scripts(groups lost members owner LABELS integration cluster groups)
