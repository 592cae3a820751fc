name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # The runner's disk is small, and incremental state is of no use after a new checkout.
  CARGO_INCREMENTAL: 0
  # `make lint` also checks the advisories of dependencies.
  ADVISORIES: 1
  # Jobs run as root in a checkout that the runner's user owns, which git refuses by default.
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"

jobs:
  make:
    name: make ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - target: lint
            minutes: 60
            options: --init
          - target: docs
            minutes: 30
            options: --init
          # Test clusters need the host's cgroups, loop devices and kernel modules. Their containers
          # need a /tmp that is a volume, as overlayfs cannot be stacked on the container's own.
          - target: test
            minutes: 120
            options: >-
              --init --privileged --cgroupns host
              --volume /dev:/dev --volume /lib/modules:/lib/modules:ro --volume /tmp
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.minutes }}
    # The make targets install Debian's packages, and build images from them.
    container:
      image: rust:1-bookworm
      options: ${{ matrix.options }} --volume /usr:/runner/usr
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - if: matrix.target != 'docs'
        uses: ./.github/actions/free-disk
      - uses: actions/cache@v5
        with:
          path: ~/.cache/kontiki
          key: ${{ matrix.target }}-${{ hashFiles('Cargo.lock') }}
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: make ${{ matrix.target }}
      - if: matrix.target == 'test'
        name: make test without root
        run: |
          chown -R nobody . "$HOME" "$CARGO_HOME"
          setpriv --reuid nobody --regid nogroup --clear-groups make test
      - if: matrix.target == 'docs'
        uses: actions/upload-artifact@v6
        with:
          name: book
          path: target/book
      - if: failure() && matrix.target == 'test'
        uses: actions/upload-artifact@v6
        with:
          name: test-report
          path: target/nextest/all/tests.xml
