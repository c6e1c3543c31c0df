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
  check:
    name: Python ${{ matrix.python }}
    runs-on: ubuntu-latest
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        python: ["3.15"]
    container:
      image: python:${{ matrix.python }}-bookworm  # .ci/install needs root and Debian's packages
      options: --init --shm-size=1g  # tests leave orphans to be reaped, and Chromium needs shared memory
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # tests of upgrades take earlier releases from the history
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ matrix.python }}
