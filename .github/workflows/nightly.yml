# Every part of ./check --long. The searches run longer here than they do by default.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  parts:
    runs-on: ubuntu-24.04
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: echo "names=$(./check --parts | jq --raw-input . | jq --slurp --compact-output .)" >>"$GITHUB_OUTPUT"

  long:
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 340
    # The tests use Debian's packages, and create network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    env:
      QUORATE_LONG_SEEDS: 5000
      QUORATE_FUZZ_SECONDS_PER_TARGET: 600
    steps:
      # The scripts build the last release, so they need the history.
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - if: matrix.part == 'comparison' || matrix.part == 'kubernetes' || matrix.part == 'scripts'
        uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # Each night continues from the inputs that the earlier nights have found.
      - if: matrix.part == 'fuzzing'
        uses: actions/cache@v5
        with:
          path: target/fuzz/corpus
          key: corpus-${{ github.run_id }}
          restore-keys: corpus-
      - run: ./check --long "$PART"
        env:
          PART: ${{ matrix.part }}
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: failures-${{ matrix.part }}
          if-no-files-found: ignore
          path: |
            target/faults/
            target/logs/
            fuzz/artifacts/
