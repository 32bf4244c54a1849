# `just nightly` takes longer than the six hours that a hosted job may run, so each of its steps is a job.
name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: nightly

jobs:
  list:
    # A fork only runs this workflow on request.
    if: github.event_name != 'schedule' || !github.event.repository.fork
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - id: list
        run: |
          steps=$(jq --raw-input --null-input --compact-output '[inputs | select(test("^[a-z]"))]' scripts/nightly.txt)
          echo "steps=$steps" >>"$GITHUB_OUTPUT"

  step:
    name: ${{ matrix.step }}
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      # Leaves runners free for pull requests.
      max-parallel: 10
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    steps:
      - uses: actions/checkout@v6
        with:
          # Several steps build released commits.
          fetch-depth: 0
          persist-credentials: false
      - name: Install the programs that Debian lacks
        run: |
          "$CONDA/bin/conda" create --quiet --yes --prefix "$RUNNER_TEMP/tools" \
            --override-channels --channel conda-forge micromamba etcd=3.4 kubernetes-server=1.34 \
            kubernetes-client=1.34 kubernetes-helm=4.2 nodejs=26 temporalio-cli=1.7 vault=2.0
          echo "CONDA_TOOLS=$RUNNER_TEMP/tools" >>"$GITHUB_ENV"
      - run: .github/in-debian .github/nightly-step "$STEP"
        env:
          STEP: ${{ matrix.step }}
      - name: Keep the inputs that made a fuzz target fail
        if: failure() && startsWith(matrix.step, 'fuzz')
        uses: actions/upload-artifact@v6
        with:
          name: fuzz-findings
          path: target/fuzz/findings
