# Data folders of earlier versions, and nodes of two versions in one cluster.
streamit_scripts(upgrade folders rolling LABELS integration cluster upgrade)
