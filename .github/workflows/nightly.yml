name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: python:3.15-bookworm  # .ci/install needs root and Debian's packages
      options: --init --shm-size=1g  # tests leave orphans to be reaped, and Chromium needs shared memory
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # tests of upgrades take earlier releases from the history
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/install
      - run: make nightly
