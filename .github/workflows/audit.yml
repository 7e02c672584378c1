name: Audit dependencies
on:
  schedule: [{cron: "0 5 * * 1"}]
  pull_request:
    paths: [requirements.lock, engine/Cargo.lock]
permissions: {contents: read}

jobs:
  audit:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - run: pipx run pip-audit --no-deps --disable-pip --requirement requirements.lock
      - run: cargo install --locked cargo-audit
      - run: cargo audit --file engine/Cargo.lock
