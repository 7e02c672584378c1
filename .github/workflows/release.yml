name: Publish a release
on:
  push: {tags: ["v*"]}
permissions: {contents: read}

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag names the version
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" pyproject.toml

  wheels:
    needs: version
    uses: ./.github/workflows/wheels.yml

  images:
    needs: wheels
    strategy:
      matrix:
        include:
          - {runner: ubuntu-24.04, architecture: amd64}
          - {runner: ubuntu-24.04-arm, architecture: arm64}
    runs-on: ${{ matrix.runner }}
    permissions: {contents: read, packages: write}
    steps:
      - uses: actions/checkout@v4
      - uses: docker/login-action@v3
        with: {registry: ghcr.io, username: "${{ github.actor }}", password: "${{ github.token }}"}
      - name: Build and push this architecture's images
        env: {ARCHITECTURE: "${{ matrix.architecture }}"}
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          docker build --file deploy/Dockerfile --tag "$image-$ARCHITECTURE" .
          docker build --file deploy/Dockerfile --target start-as-root --tag "$image-start-as-root-$ARCHITECTURE" .
          docker push "$image-$ARCHITECTURE"
          docker push "$image-start-as-root-$ARCHITECTURE"

  # The version's own tags and its release page appear only after both architectures have been built.
  publish:
    needs: images
    runs-on: ubuntu-24.04
    permissions: {contents: write, packages: write}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with: {path: dist, merge-multiple: true}
      - uses: docker/login-action@v3
        with: {registry: ghcr.io, username: "${{ github.actor }}", password: "${{ github.token }}"}
      - name: Publish the images for both architectures under one tag
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          for tag in "$image" "$image-start-as-root"; do
            docker buildx imagetools create --tag "$tag" "$tag-amd64" "$tag-arm64"
          done
      - name: Publish the wheels, with the version's section of the changelog
        env: {GH_TOKEN: "${{ github.token }}"}
        run: |
          awk -v heading="## ${GITHUB_REF_NAME#v}" '/^## / { found = $0 == heading; next } found' CHANGELOG.md >notes.md
          test -s notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md dist/*.whl requirements.lock
