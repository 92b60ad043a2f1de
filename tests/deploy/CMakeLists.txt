# Containers and packages.
streamit_scripts(deploy monitoring compose LABELS integration deploy release)
streamit_scripts(deploy alerts LABELS integration deploy release extra)
streamit_test(deploy_archive LABELS integration deploy release COMMAND test_archive.py Unpacked)
streamit_test(deploy_wheel LABELS integration deploy release COMMAND test_wheel.py Installed)
streamit_test(deploy_from_url LABELS integration deploy release COMMAND test_from_url.py Pip
  CMake.test_find_package_finds_an_installation_that_was_moved)
# These compile the library, or all programs, again.
streamit_test(deploy_fetch_content LABELS integration deploy release extra
  COMMAND test_from_url.py CMake.test_fetch_content_builds_only_the_library)
streamit_test(deploy_pip_builds LABELS integration deploy release extra TIMEOUT 3600 COMMAND test_from_url.py PipBuilds)
# These download from PyPI and conda-forge.
streamit_test(deploy_wheel_new_user LABELS integration deploy release extra COMMAND test_wheel.py NewUser)
streamit_test(deploy_old_glibc LABELS integration deploy release extra COMMAND test_archive.py OldGlibc)
# This needs Helm and the control plane of Kubernetes on PATH.
streamit_scripts(deploy helm LABELS integration deploy release extra TIMEOUT 1800)
# These download from Debian.
streamit_scripts(deploy image LABELS integration deploy release extra TIMEOUT 5400)
streamit_scripts(deploy packages LABELS integration deploy release extra TIMEOUT 3600)
streamit_scripts(deploy debian arm64 LABELS integration deploy release extra TIMEOUT 7200)
streamit_test(deploy_archive_bare LABELS integration deploy release extra COMMAND test_archive.py BareDebian)
streamit_scripts(deploy kernels LABELS integration deploy release extra TIMEOUT 14400)
