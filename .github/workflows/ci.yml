name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  tests:
    strategy:
      fail-fast: false
      matrix:
        environment:
          - quick
          - manifests
          - slow
          - pure
          - plants
          - docs
          - sdks
          - simulation
          - acceptance
          - kubernetes
    runs-on: ubuntu-latest
    # As root in Debian, .ci/run installs the servers for the tests. Tests of full disks and power cuts mount
    # loop devices, which needs a privileged container.
    container:
      image: python:3.15-bookworm
      options: --init --privileged
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests run earlier releases from the history
          persist-credentials: false
      - name: Trust the checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - name: Install micromamba
        if: matrix.environment == 'kubernetes' || matrix.environment == 'sdks'
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: bash .ci/run ${{ matrix.environment }}

  # The runner's own Docker, with the real base image. The other platforms are a release check.
  compose:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    env:
      PYDRM_PLATFORMS: required
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - run: pip install tox && tox -e platforms -- tests/scenarios/platforms/test_compose.py

  macos:
    runs-on: macos-latest
    # pydrm has not run on a Mac yet, so a failure here is only reported.
    continue-on-error: true
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - run: pip install tox && tox
