# SPDX-License-Identifier: Apache-2.0
# Runs "make release" for a version tag, and attaches the files to a draft release.
name: Release

on:
  push:
    tags: ['[0-9]*']

permissions: {}

jobs:
  build:
    runs-on: ubuntu-24.04
    container: debian:13
    timeout-minutes: 30
    permissions:
      contents: read
    steps:
      - name: Install the build tools
        run: |
          apt-get update
          apt-get install -y --no-install-recommends \
            ca-certificates git make python3-pip python3-setuptools python3-venv
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: make release
        env:
          RELEASE_TAG: ${{ github.ref_name }}
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
          if-no-files-found: error

  # This job can write to the repository, so it runs no code of the build.
  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release create "$GITHUB_REF_NAME" ./* --draft --verify-tag \
            --title "glance_geo $GITHUB_REF_NAME" \
            --notes 'See the release notes in the manual.'
