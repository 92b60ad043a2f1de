# Data folders of earlier versions, and nodes of two versions in one cluster.
streamit_scripts(upgrade folders LABELS integration cluster upgrade release)
streamit_scripts(upgrade rolling LABELS integration cluster upgrade)
streamit_scripts(upgrade state LABELS integration upgrade)
# This builds the previous release.
streamit_scripts(upgrade previous_release LABELS integration cluster upgrade release extra TIMEOUT 1800)
