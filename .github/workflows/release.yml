# A tag such as v0.2.0 makes a release. docs/internals/releasing.md lists the secrets and variables.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

# ci.yml explains these variables and the container.
env:
  CARGO_INCREMENTAL: 0
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"

jobs:
  dist:
    name: make dist ARCH=${{ matrix.architecture }}
    strategy:
      matrix:
        include:
          - architecture: amd64
            runner: ubuntu-24.04
          - architecture: arm64
            runner: ubuntu-24.04-arm
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    environment: release
    container:
      image: rust:1-bookworm
      options: --init --volume /usr:/runner/usr
    # Without a cache: a release is built from its sources alone.
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/free-disk
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - name: Check the tag and the settings
        env:
          KEY: ${{ secrets.RELEASE_KEY }}
          PUBLIC_KEY: ${{ vars.RELEASE_PUBLIC_KEY }}
          IMAGE: ${{ vars.IMAGE_REPOSITORY }}
        run: |
          version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
          [ "$GITHUB_REF_NAME" = "v$version" ] || { echo "Cargo.toml has the version $version; tag it as v$version"; exit 1; }
          : "${KEY:?set the secret RELEASE_KEY}" "${PUBLIC_KEY:?set the variable RELEASE_PUBLIC_KEY}" "${IMAGE:?set the variable IMAGE_REPOSITORY}"
      - name: make dist
        env:
          KEY_TEXT: ${{ secrets.RELEASE_KEY }}
          PUBLIC_KEY: ${{ vars.RELEASE_PUBLIC_KEY }}
          TRUSTED_KEYS: ${{ vars.RELEASE_TRUSTED_KEYS }}
        run: |
          keys=$(mktemp -d)
          printf '%s\n' "$KEY_TEXT" >"$keys/release.key"
          printf '%s\n' "$PUBLIC_KEY" >"$keys/release.pub"
          printf '%s\n' "$TRUSTED_KEYS" >"$keys/trusted.pub"
          make dist ARCH=${{ matrix.architecture }} OUT=/tmp/dist KEY="$keys/release.key" TRUST="${TRUSTED_KEYS:+$keys/trusted.pub}"
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.architecture }}
          path: /tmp/dist/${{ matrix.architecture }}
          compression-level: 0
          retention-days: 3

  publish:
    needs: dist
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    environment: release
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/download-artifact@v6
      - name: Publish the OCI image
        env:
          IMAGE: ${{ vars.IMAGE_REPOSITORY }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
        run: |
          podman login --username "$REGISTRY_USER" --password-stdin "${IMAGE%%/*}" <<<"$REGISTRY_PASSWORD"
          podman manifest create release
          for architecture in amd64 arm64; do
            podman manifest add release "oci-archive:$architecture/kontiki.oci.tar"
          done
          podman manifest push --all release "docker://$IMAGE:${GITHUB_REF_NAME#v}"
      # The files of a release on GitHub have no directories, but its tag may, and is part of their URLs.
      - name: Publish the directory
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          for architecture in amd64 arm64; do
            gh release create "dist/$GITHUB_REF_NAME/$architecture" "$architecture"/* --target "$GITHUB_SHA" \
              --latest=false --title "$GITHUB_REF_NAME for $architecture" --notes "The files of $GITHUB_REF_NAME for $architecture."
          done
          url=$GITHUB_SERVER_URL/$GH_REPO/releases/download/dist/$GITHUB_REF_NAME
          { printf 'To install: sh install.sh %s\n\n' "$url"; cat amd64/release-notes.md; } >notes.md
          options=()
          [[ $GITHUB_REF_NAME != *-* ]] || options=(--prerelease)
          gh release create "$GITHUB_REF_NAME" amd64/install.sh amd64/release-keys.pub --verify-tag --notes-file notes.md "${options[@]}"
