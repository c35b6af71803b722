name: check
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 75
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: 17
      - uses: taiki-e/install-action@cargo-deny
      # Root may make network namespaces and mount file systems.
      - run: sudo --preserve-env env "PATH=$PATH" .ci/run
