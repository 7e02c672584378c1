name: Faults and oracle
on:
  schedule: [{cron: "17 2 * * 6"}]
  workflow_dispatch:
permissions: {contents: read}

jobs:
  # A hosted runner ends a job after six hours, so each step of the two targets gets a job of its own.
  list:
    runs-on: ubuntu-24.04
    outputs:
      matrix: ${{ steps.list.outputs.matrix }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        shell: bash
        run: |
          matrix=$(for target in faults oracle; do
            python3 .ci/run_steps.py ".ci/$target.toml" --list | jq --raw-input --arg target "$target" '{target: $target, step: .}'
          done | jq --slurp --compact-output '{include: .}')
          echo "matrix=$matrix" >>"$GITHUB_OUTPUT"

  # These need root, for network namespaces, for loop mounts and for Debian's packages, which `make tools` installs.
  as-root:
    name: ${{ matrix.target }} ${{ matrix.step }}
    needs: list
    strategy:
      fail-fast: false
      matrix: ${{ fromJSON(needs.list.outputs.matrix) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      # The earlier releases are built from the history.
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}
      - uses: ./.github/actions/rust
      - uses: ./.github/actions/test-tools
      # The limit leaves time for the summary and the upload. The runner itself could not signal root's processes.
      - run: sudo --preserve-env env "PATH=$PATH" timeout --foreground 340m make ${{ matrix.target }} STEPS=${{ matrix.step }} SHARE=100 SAMPLE_SEED=${{ github.run_number }}
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: ${{ matrix.target }}-${{ matrix.step }}
          path: .ci/results/*/*.log
          include-hidden-files: true
