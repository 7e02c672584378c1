# The tests call this too, so that both architectures have been compiled before a release is tagged.
name: Build the wheels
on:
  workflow_call:
permissions: {contents: read}

jobs:
  wheel:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {runner: ubuntu-24.04, architecture: amd64}
          - {runner: ubuntu-24.04-arm, architecture: arm64}
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/rust
      - run: deploy/build-manylinux-wheel
      - uses: actions/upload-artifact@v4
        with:
          name: wheel-${{ matrix.architecture }}
          path: dist
          if-no-files-found: error
