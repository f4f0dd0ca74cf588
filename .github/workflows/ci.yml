name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The tests install Debian's packages, and create network namespaces and mounts.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # A release's client tests come from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest,cargo-deny
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - run: go install github.com/rhysd/actionlint/cmd/actionlint@v1.7.7
      - run: apt-get update && apt-get install --yes pebble python3-venv
      - run: git config --global --add safe.directory "$PWD"
      # The nightly run and a release start from nothing.
      - uses: actions/cache@v4
        if: github.event_name != 'schedule' && github.ref_type != 'tag'
        with:
          path: |
            ~/.cache/flotilla-build
            /usr/local/cargo/registry
          key: build-${{ hashFiles('rust-toolchain.toml', '.cargo/*') }}-${{ github.sha }}
          restore-keys: build-${{ hashFiles('rust-toolchain.toml', '.cargo/*') }}-
      - run: .ci/run ${{ (github.event_name == 'schedule' || github.ref_type == 'tag') && '--cold --thorough' || '' }}

  release:
    if: github.ref_type == 'tag'
    needs: check
    # The binary runs on this system's glibc and later ones.
    runs-on: ubuntu-22.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - name: Build the binary and the package
        run: |
          deploy/debian/build.sh assets
          test "v$(target/dist/flotilla --version | cut -d' ' -f2)" = "$GITHUB_REF_NAME"
          tar --create --gzip --file "assets/flotilla-$(uname -m)-linux.tar.gz" LICENSE-* --directory target/dist flotilla
      - name: Build the image
        run: |
          docker build --file deploy/Dockerfile --build-arg "BUILD_COMMIT=${GITHUB_SHA::8}" --tag "flotilla:${GITHUB_REF_NAME#v}" .
          docker save --output assets/flotilla-image.tar "flotilla:${GITHUB_REF_NAME#v}"
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag assets/*
        env:
          GH_TOKEN: ${{ github.token }}
