name: Test
on:
  push: {branches: [main]}
  pull_request:
permissions: {contents: read}

jobs:
  quick:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/rust
      - run: make test

  wheels:
    uses: ./.github/workflows/wheels.yml

  # These need root, for network namespaces, for loop mounts and for Debian's packages, which `make tools` installs.
  as-root:
    strategy:
      fail-fast: false
      matrix:
        target: [test-all, test-docker]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/rust
      - uses: ./.github/actions/test-tools
      - run: sudo --preserve-env env "PATH=$PATH" make ${{ matrix.target }}

  # The oldest interpreter is also tested with the lowest dependencies.
  pythons:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/rust
      - uses: ./.github/actions/test-tools
      - uses: actions/setup-python@v5
        with:
          python-version: |
            3.11
            3.15
      - run: sudo --preserve-env env "PATH=$PATH" make test-pythons PYTHONS="python3.11 python3.15"
