# Runs the full tests on a tag, builds the release, pushes the images and creates a draft release. See CONTRIBUTING.md.
name: release

on:
  push:
    tags: ["v*"]

permissions: {}

concurrency: release-${{ github.ref }}

env:
  IMAGE: ghcr.io/${{ github.repository }}

jobs:
  versions:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: scripts/release.sh check "$GITHUB_REF_NAME"

  tests:
    needs: versions
    permissions:
      contents: read
    uses: ./.github/workflows/test.yml
    with:
      cases: all

  python-and-chart:
    needs: versions
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: azure/setup-helm@v5
      - run: scripts/release.sh python dist
      - run: scripts/release.sh chart dist "$IMAGE"
      - uses: actions/upload-artifact@v7
        with:
          name: dist-python-and-chart
          path: dist/
          if-no-files-found: error

  packages:
    needs: versions
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The packages run on this C library and on newer ones.
    container: debian:12
    timeout-minutes: 30
    permissions:
      contents: read
    steps:
      - name: Install the build tools
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends ca-certificates gcc git libc6-dev make rpm
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: make packages
      - uses: actions/upload-artifact@v7
        with:
          name: dist-packages-${{ matrix.runner }}
          path: dist/
          if-no-files-found: error

  images:
    # A push is immediately visible, so it waits until everything else is tested and built.
    needs: [tests, python-and-chart, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the other tags decide whether this version is the latest
          persist-credentials: false
      - uses: docker/setup-qemu-action@v4
      - uses: docker/setup-buildx-action@v4
      - uses: docker/login-action@v4
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - run: scripts/release.sh images "$IMAGE"

  draft:
    needs: images
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: dist-*
          merge-multiple: true
          path: dist
      - run: scripts/release.sh checksums dist
      - name: Create the draft release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          scripts/release.sh notes >"$RUNNER_TEMP/notes.md"
          gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag \
            --title "Holdfast ${GITHUB_REF_NAME#v}" --notes-file "$RUNNER_TEMP/notes.md"
