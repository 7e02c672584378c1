name: Build a release
on:
  push: {tags: ["v*"]}
permissions: {contents: read}

jobs:
  build:
    strategy:
      matrix:
        # The wheel needs the glibc of its runner, or a newer one.
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag names the version
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" pyproject.toml
      - run: make wheel
      - run: docker build --file deploy/Dockerfile --tag "natsfleet:${GITHUB_REF_NAME#v}" .
      - run: docker build --file deploy/Dockerfile --target start-as-root --tag "natsfleet:${GITHUB_REF_NAME#v}-start-as-root" .
      - run: docker save natsfleet | gzip > "dist/natsfleet-image-$(uname -m).tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: natsfleet-${{ matrix.runner }}
          path: dist
