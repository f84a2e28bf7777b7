# Pushing a tag publishes a release. A manual run builds and tests the same files, but publishes nothing. See RELEASING.md.
#
# The jobs that compile or run the code of dependencies have no permission to write. Any job can replace an artifact of this run, but
# not the outputs of another job. So a job that uploads runs no test dependency, uses no cache, and reports the digest of each artifact
# as an output, which the jobs that build on it or publish it verify. tests/deploy/workflows checks this.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  REGISTRY: ${{ vars.CONTAINER_REGISTRY }}
  DEBFULLNAME: ${{ vars.DEBFULLNAME }}
  DEBEMAIL: ${{ vars.DEBEMAIL }}

jobs:
  prepare:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      image: ${{ steps.variables.outputs.image }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: variables
        run: |
          : "${REGISTRY:?set CONTAINER_REGISTRY; see RELEASING.md}" "${DEBFULLNAME:?see RELEASING.md}" "${DEBEMAIL:?see RELEASING.md}"
          echo "image=$REGISTRY/${GITHUB_REPOSITORY,,}" >>"$GITHUB_OUTPUT"
      - if: github.event_name == 'push'
        run: deploy/check-tag "$GITHUB_REF_NAME"

  test:
    needs: prepare
    uses: ./.github/workflows/ci.yml

  linux:
    needs: prepare
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      options: --init
    outputs:
      dist-linux-X64: ${{ steps.digests.outputs.dist-linux-X64 }}
      dist-linux-ARM64: ${{ steps.digests.outputs.dist-linux-ARM64 }}
      tree-X64: ${{ steps.digests.outputs.tree-X64 }}
      tree-ARM64: ${{ steps.digests.outputs.tree-ARM64 }}
    env:
      IMAGE: ${{ needs.prepare.outputs.image }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The files of the archives get the time of the commit, and the checkout belongs to another user.
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends python3-pip
      # The chart is the same for all platforms.
      - if: runner.arch == 'X64'
        uses: azure/setup-helm@v4
        with:
          version: v3.19.0
      - run: deploy/release --image "$IMAGE" --glibc 2.34 tarball sbom deb wheel ${{ runner.arch == 'X64' && 'chart' || '' }}
      # An artifact does not preserve permissions and empty directories, but an archive in it does.
      - run: |
          deploy/assemble-image target/installed/cairn target/image
          mkdir tree && tar -C target -cf tree/tree.tar image
      - id: digests
        run: |
          deploy/artifact-digests record "dist-linux-$RUNNER_ARCH" target/dist
          deploy/artifact-digests record "tree-$RUNNER_ARCH" tree
      - uses: actions/upload-artifact@v4
        with:
          name: dist-linux-${{ runner.arch }}
          path: target/dist
          if-no-files-found: error
      - uses: actions/upload-artifact@v4
        with:
          name: tree-${{ runner.arch }}
          path: tree

  macos:
    needs: prepare
    runs-on: macos-15
    timeout-minutes: 180
    outputs:
      dist-macos-ARM64: ${{ steps.digests.outputs.dist-macos-ARM64 }}
    env:
      MACOSX_DEPLOYMENT_TARGET: "11.0"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - run: |
          brew install bash coreutils gnu-tar
          printf '%s\n' "$(brew --prefix)"/opt/{coreutils,gnu-tar}/libexec/gnubin >>"$GITHUB_PATH"
      - run: deploy/release tarball sbom wheel
      - id: digests
        run: deploy/artifact-digests record "dist-macos-$RUNNER_ARCH" target/dist
      - uses: actions/upload-artifact@v4
        with:
          name: dist-macos-${{ runner.arch }}
          path: target/dist
          if-no-files-found: error

  # This runs unpinned code from PyPI, which could change the outputs of its own job.
  wheel:
    needs: [linux, macos]
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, system: linux }
          - { runner: ubuntu-24.04-arm, system: linux }
          - { runner: macos-15, system: macos }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/download-artifact@v5
        with:
          name: dist-${{ matrix.system }}-${{ runner.arch }}
          path: dist
      - run: tests/deploy/wheel dist/*.whl

  image:
    needs: linux
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    outputs:
      image-X64: ${{ steps.digests.outputs.image-X64 }}
      image-ARM64: ${{ steps.digests.outputs.image-ARM64 }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: tree-${{ runner.arch }}
          path: artifacts/tree-${{ runner.arch }}
      - run: deploy/artifact-digests verify artifacts
        env:
          NEEDS: ${{ toJSON(needs) }}
      - name: Build the images and wait until they are healthy
        run: |
          image=cairn:$(dpkg --print-architecture)
          mkdir tree image
          tar -C tree -xpf "artifacts/tree-$RUNNER_ARCH/tree.tar"
          build() {
            docker buildx build --file deploy/Dockerfile --build-context build=tree --provenance=false --load "$@" \
              --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
              --label "org.opencontainers.image.revision=$GITHUB_SHA" .
          }
          build --tag "$image"
          build --tag "$image-shell" --target shell
          docker run --detach --name cairn --volume data:/data "$image"
          docker run --detach --name shell --volume shell:/data "$image-shell"
          trap 'docker logs cairn; docker logs shell' ERR
          timeout 120 sh -c 'until docker exec cairn cairn health; do sleep 1; done'
          timeout 120 sh -c 'until docker exec shell sh -c "curl -f http://localhost:9000/health/ready"; do sleep 1; done'
          docker save --output image/image.tar "$image" "$image-shell"
      - id: digests
        run: deploy/artifact-digests record "image-$RUNNER_ARCH" image
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ runner.arch }}
          path: image

  publish:
    if: github.event_name == 'push'
    needs: [prepare, test, linux, macos, wheel, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write # the release
      packages: write # the image and the chart
      id-token: write # the signature of the provenance
      attestations: write
    env:
      IMAGE: ${{ needs.prepare.outputs.image }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Refuse to replace the image of a published release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh api --paginate "repos/$GITHUB_REPOSITORY/releases" --jq '.[].tag_name' >tags
          if grep -qxF "$GITHUB_REF_NAME" tags; then echo "release $GITHUB_REF_NAME exists" >&2 && exit 1; fi
      - uses: actions/download-artifact@v5
        with:
          pattern: "{dist,image}-*"
          path: artifacts
      - run: deploy/artifact-digests verify artifacts
        env:
          NEEDS: ${{ toJSON(needs) }}
      - run: deploy/merge-artifacts dist artifacts/dist-{linux-X64,linux-ARM64,macos-ARM64}
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: dist/*
      - name: Push the image and the chart
        id: push
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for file in artifacts/image-{X64,ARM64}/image.tar; do docker load --input "$file"; done
          for suffix in "" -shell; do
            for architecture in amd64 arm64; do
              docker tag "cairn:$architecture$suffix" "$IMAGE:$version$suffix-$architecture"
              docker push "$IMAGE:$version$suffix-$architecture"
            done
            docker buildx imagetools create --tag "$IMAGE:$version$suffix" "$IMAGE:$version$suffix"-{amd64,arm64}
            digest=$(docker buildx imagetools inspect "$IMAGE:$version$suffix" --format '{{json .Manifest}}' | jq -er .digest)
            echo "digest$suffix=$digest" >>"$GITHUB_OUTPUT"
          done
          helm push "dist/cairn-$version.tgz" "oci://$IMAGE/charts"
      - uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ env.IMAGE }}
          subject-digest: ${{ steps.push.outputs.digest }}
          push-to-registry: true
      - uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ env.IMAGE }}
          subject-digest: ${{ steps.push.outputs.digest-shell }}
          push-to-registry: true
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          IS_PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          deploy/check-tag "$GITHUB_REF_NAME" >notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$IS_PRERELEASE" --notes-file notes.md dist/*

  pypi:
    if: vars.PUBLISH_TO_PYPI == 'true'
    needs: [linux, macos, publish]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: pypi
    permissions:
      contents: read
      id-token: write # trusted publishing
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          pattern: dist-*
          path: artifacts
      - run: deploy/artifact-digests verify artifacts
        env:
          NEEDS: ${{ toJSON(needs) }}
      - run: mkdir dist && cp artifacts/dist-{linux-X64,linux-ARM64,macos-ARM64}/*.whl dist
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          # A repeated job completes a partial upload.
          skip-existing: true
