# Runs each stage of .ci/run in a job of its own. The stage `core` is `make test`. See CONTRIBUTING.md.
name: test

on:
  push:
    branches: ["**"] # for a tag, the release workflow calls this one
  pull_request:
  workflow_call:
    inputs:
      cases:
        description: The value of CASES for scripts/test-system.sh.
        type: string
        required: true

permissions: {}

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  stage:
    strategy:
      fail-fast: false
      matrix:
        stage: [core, faults, containers, operations, clusters, interop, simulation]
    runs-on: ubuntu-24.04
    container:
      image: debian:12
      # The laboratory creates namespaces and loop devices. The tests' Docker engine cannot store layers on an overlay.
      options: --privileged --init --volume /dev:/dev --volume /tmp
    timeout-minutes: ${{ inputs.cases && 360 || 60 }}
    permissions:
      contents: read
    steps:
      - name: Install what the actions need
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends ca-certificates git
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests run earlier releases
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: actions/setup-go@v6
        if: matrix.stage == 'interop'
        with:
          go-version-file: tests/compat/madmin/go.mod
          cache: false
      - uses: actions/setup-java@v5
        if: matrix.stage != 'core'
        with:
          distribution: temurin
          java-version: "25"
      - uses: stCarolas/setup-maven@v5
        if: matrix.stage != 'core'
        with:
          maven-version: 3.10.3
      - run: .ci/run "$TEST_STAGE"
        env:
          TEST_STAGE: ${{ matrix.stage }}
          CASES: ${{ inputs.cases || 'ci' }}
