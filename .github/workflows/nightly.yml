name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

# ci.yml explains these variables, the container and its options.
env:
  CARGO_INCREMENTAL: 0
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"

jobs:
  make:
    name: make ${{ matrix.target }}
    strategy:
      fail-fast: false
      # A seed always gives the same run, so each night has seeds of its own.
      matrix:
        include:
          - target: test-all
            minutes: 360
            results: ~/.cache/kontiki/test-results
          - target: apidiff
            parameters: REFERENCE=/usr/local/bin/kube-apiserver SEED=${{ github.run_number }}
            minutes: 90
          - target: sim
            parameters: SEEDS=${{ github.run_number }}0000..${{ github.run_number }}9999
            minutes: 240
          - target: faults
            parameters: MINUTES=30 SEED=${{ github.run_number }}
            minutes: 180
            results: faults-history.json
          - target: fuzz
            parameters: MINUTES=10
            minutes: 300
            results: ~/.cache/kontiki/fuzz/findings
          - target: coverage
            minutes: 180
            results: target/coverage
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.minutes }}
    container:
      image: rust:1-bookworm
      options: >-
        --init --privileged --cgroupns host
        --volume /dev:/dev --volume /lib/modules:/lib/modules:ro --volume /tmp
        --volume /usr:/runner/usr
    # Without a cache: these builds would displace those that each change waits for.
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # An upgrade test builds the previous release.
          fetch-depth: 0
      - uses: ./.github/actions/free-disk
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - if: matrix.target == 'test-all'
        uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - if: matrix.target == 'apidiff'
        run: |
          curl -fsSL -o /usr/local/bin/kube-apiserver https://dl.k8s.io/release/v1.36.2/bin/linux/amd64/kube-apiserver
          chmod +x /usr/local/bin/kube-apiserver
      - run: make ${{ matrix.target }} ${{ matrix.parameters }}
      - if: always() && matrix.results
        uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.target }}
          path: ${{ matrix.results }}
          if-no-files-found: ignore
