# A tag vVERSION builds and tests the archive, the wheel, the Debian packages and the image, for amd64 and arm64. It then
# drafts a release with these files, their SBOMs, checksums and provenance. `docker load` reads the file of an image.
name: release
on:
  push:
    tags: ["v[0-9]*"]
permissions:
  contents: read
jobs:
  programs:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    container:
      image: debian:12 # built here, the archive and the wheel run on glibc 2.34
      options: --init --privileged # tests that mount file systems or make namespaces are skipped otherwise
    timeout-minutes: 60
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends make git ca-certificates
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
      - uses: ./.github/actions/tools
      - name: the tag names the version of the source
        run: grep -F "project(streamit VERSION ${GITHUB_REF_NAME#v} " CMakeLists.txt
      - run: make test dist wheel deb STRICT=ON
      - run: tests/deploy/test_archive.py Unpacked
      - run: tests/deploy/test_wheel.py Installed
      - run: mkdir release && cp build/dist/* build/deb/*.deb release
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: programs-${{ matrix.runner }}
          path: release
  image:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
      - name: build, try and save the image
        shell: bash
        run: |
          version=${GITHUB_REF_NAME#v}
          docker build --tag "streamit:$version" .
          docker run --detach --publish 127.0.0.1:9090:9090 "streamit:$version"
          curl --fail --retry 30 --retry-delay 1 --retry-all-errors http://127.0.0.1:9090/ready
          mkdir release
          name=release/streamit-$version-image-$(dpkg --print-architecture)
          docker save "streamit:$version" | gzip > "$name.tar.gz"
          docker run --rm --entrypoint cat "streamit:$version" /etc/os-release > os-release
          docker run --rm --entrypoint dpkg-query "streamit:$version" \
              -W -f='${Package}\t${source:Package}=${source:Version}\t${Version}\t${Architecture}\n' |
              tools/sbom.py "$version" os-release > "$name.cdx.json"
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: image-${{ matrix.runner }}
          path: release
  draft:
    needs: [programs, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      id-token: write # to sign the provenance
      attestations: write
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          merge-multiple: true
      - run: sha256sum -- *.tar.gz *.whl *.deb *.cdx.json > SHA256SUMS
      - id: provenance
        uses: actions/attest-build-provenance@977bb373ede98d70efdf65b84cb5f73e068dcc2a # v3.0.0
        with:
          subject-checksums: SHA256SUMS
      - run: cp "$BUNDLE" provenance.sigstore.json
        env:
          BUNDLE: ${{ steps.provenance.outputs.bundle-path }}
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --notes "See CHANGELOG.md." ./*
        env:
          GH_TOKEN: ${{ github.token }}
