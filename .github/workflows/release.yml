# A tag such as v0.3.0 builds and tries the files of that version, and attaches them to a draft of a release. A tag
# publishes nothing. To publish the packages and the images, run this workflow by hand on the tag.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The Debian package needs the C library of the system on which it is built, so that system is the oldest supported one.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: The tag names the version in Cargo.toml
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: ./.github/actions/prepare
      - run: >-
          apt-get install -y -qq --no-install-recommends
          gcc-aarch64-linux-gnu libc6-dev-arm64-cross debootstrap haproxy openssl prometheus
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: scripts/release
      - name: The binary for arm64 was built
        run: ls target/release-files/quorate-*-linux-aarch64.tar.gz
      - run: scripts/test-release
      - id: kubernetes
        uses: mamba-org/setup-micromamba@v3
        with:
          environment-name: kubernetes
          create-args: -c conda-forge kubernetes-server kubernetes-client etcd kubernetes-helm seaweedfs
          init-shell: none
      - run: scripts/test-deploy target/release-files/quorate-*-linux-x86_64-image.tar --tools "$TOOLS/bin"
        env:
          TOOLS: ${{ steps.kubernetes.outputs.environment-path }}
      - uses: actions/upload-artifact@v6
        with:
          name: release-files
          path: target/release-files/

  arm64:
    needs: build
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 15
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: release-files
      - name: The binary for arm64 serves, and survives a killed leader
        run: |
          python3 -m venv python
          python/bin/pip install --no-index --find-links . quorate-server
          printf '{"request": "%s"}\n' kill restart reset | python/bin/quorate demo --temporary --json >answers
          jq --slurp --exit-status 'length == 4 and all(has("error") | not)' answers

  # Only this job may write to the repository, and it runs no code of the project or its dependencies.
  draft:
    if: github.event_name == 'push'
    needs: arm64
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: release-files
      - run: gh release create "$GITHUB_REF_NAME" ./* --draft --verify-tag --title "Quorate ${GITHUB_REF_NAME#v}" --notes-file NOTES.md
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}

  # This job runs no code of the project either. PyPI and npm must trust this workflow and its environment.
  publish:
    if: github.event_name == 'workflow_dispatch' && github.ref_type == 'tag'
    needs: arm64
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: publish
    permissions:
      id-token: write
      packages: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: release-files
      - run: sha256sum --check SHA256SUMS && mkdir wheels && mv ./*.whl wheels
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: wheels
      - uses: actions/setup-node@v5
        with:
          node-version: 24
          package-manager-cache: false
      - name: The packages for npm
        run: |
          version=${GITHUB_REF_NAME#v}
          for package in quorate quorate-server-linux-x64 quorate-server-linux-arm64 quorate-server; do
            npm publish --ignore-scripts "./$package-$version.tgz"
          done
      - name: The images
        env:
          TOKEN: ${{ github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$version
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          for machine in x86_64 aarch64; do
            skopeo copy "docker-archive:quorate-$version-linux-$machine-image.tar" "docker://$image-$machine"
          done
          docker buildx imagetools create --tag "$image" "$image-x86_64" "$image-aarch64"
