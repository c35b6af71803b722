# The long tier of ci/check, with a job for each of its steps.
name: nightly
on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: echo "steps=$(ci/check long --list | jq --raw-input . | jq --slurp --compact-output .)" >> "$GITHUB_OUTPUT"
  long:
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The steps `upgrade` and `formats` build older commits.
          fetch-depth: 0
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: 17
      - if: matrix.step == 'kubernetes' || matrix.step == 'deployments'
        uses: mamba-org/setup-micromamba@v2
      - if: matrix.step == 'advisories'
        uses: taiki-e/install-action@cargo-deny
      # The image of a pod's first container has nothing but a static busybox.
      - if: matrix.step == 'kubernetes'
        run: sudo apt-get update && sudo apt-get install -y busybox-static
      # Root may make network namespaces and mount file systems.
      - run: sudo --preserve-env env "PATH=$PATH" .ci/run long ${{ matrix.step }}
