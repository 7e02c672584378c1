name: Set up the test tools
description: Installs what `make tools` needs, and the official Helm chart, which the tests then render.
runs:
  using: composite
  steps:
    - uses: actions/setup-go@v5
      with: {go-version: stable, cache: false}
    - uses: mamba-org/setup-micromamba@v2
      with: {init-shell: none}
    - uses: azure/setup-helm@v4
      with: {version: v4.2.0}
    - shell: bash
      run: |
        helm pull nats --repo https://nats-io.github.io/k8s/helm/charts/ --version 2.14.2 --untar --untardir "$RUNNER_TEMP/chart"
        echo "NATS_HELM_CHART=$RUNNER_TEMP/chart/nats" >>"$GITHUB_ENV"
