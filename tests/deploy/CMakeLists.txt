# Containers and packages.
streamit_scripts(deploy alerts LABELS integration deploy release slow)
streamit_scripts(deploy compose LABELS integration deploy release slow)
# These download from Debian.
streamit_scripts(deploy image LABELS integration deploy release extra TIMEOUT 5400)
streamit_scripts(deploy packages LABELS integration deploy release extra TIMEOUT 3600)
