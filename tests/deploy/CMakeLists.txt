# Containers and packages.
streamit_scripts(deploy alerts LABELS integration deploy release)
streamit_scripts(deploy compose LABELS integration deploy release)
# These download from Debian.
streamit_scripts(deploy image LABELS integration deploy release extra TIMEOUT 5400)
streamit_scripts(deploy packages LABELS integration deploy release extra TIMEOUT 3600)
