name: Set up Rust
description: Selects the Rust release of deploy/Dockerfile, because each new release has new Clippy warnings.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        version=$(sed -n 's/^ARG BUILDER_IMAGE=rust:\([0-9.]*\)-.*/\1/p' deploy/Dockerfile)
        rustup toolchain install "${version:?deploy/Dockerfile names no Rust release}" --profile minimal --component clippy,rustfmt --no-self-update
        # With RUSTUP_HOME, steps that run as root find the toolchain too.
        printf 'RUSTUP_TOOLCHAIN=%s\nRUSTUP_HOME=%s\n' "$version" "$(rustup show home)" >>"$GITHUB_ENV"
