# Consumer groups on real daemons.
streamit_scripts(groups lost members coordinator LABELS integration cluster groups)
