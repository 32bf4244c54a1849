name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

# A new commit of a pull request cancels the run for the previous one.
concurrency:
  group: ci-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # With micromamba, `scripts/setup` downloads cargo-deny instead of building it.
      - name: Install micromamba
        run: |
          "$CONDA/bin/conda" create --quiet --yes --prefix "$RUNNER_TEMP/tools" \
            --override-channels --channel conda-forge micromamba
          echo "CONDA_TOOLS=$RUNNER_TEMP/tools" >>"$GITHUB_ENV"
      - run: .github/in-debian .ci/run
