# See "Versions and releases" in CONTRIBUTING.md. The package index trusts this file by its name.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch: # does everything but publish, even on a tag

permissions: {}

concurrency: publish-${{ github.ref }}

jobs:
  test:
    permissions:
      contents: read
    uses: ./.github/workflows/check.yml

  upgrade:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
          fetch-depth: 0 # the test runs the code of earlier tags
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version-file: .python-version
      - name: Test an upgrade from the previous tag, and a rollback
        run: |
          tags=$(bash .ci/previous-tags)
          if [[ -z $tags ]]; then
            echo "::notice::There is no earlier tag to upgrade from."
            exit 0
          fi
          make env PYTHON="$(command -v python)"
          for tag in $tags; do
            echo "Upgrading from $tag"
            .venv/bin/pytest tests/cluster/upgrades --upgrade-from "$tag"
          done

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
    outputs:
      prerelease: ${{ steps.dist.outputs.prerelease }}
      latest: ${{ steps.dist.outputs.latest }}
      image: ${{ steps.dist.outputs.image }}
      latest-image: ${{ steps.dist.outputs.latest-image }}
      charts: ${{ steps.dist.outputs.charts }}
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
          fetch-depth: 0 # the other tags decide whether this release is the latest
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version-file: .python-version
      - name: Run make dist
        id: dist
        env:
          SITE_URL: ${{ vars.SITE_URL }} # only for a custom domain
        run: |
          make dist PYTHON="$(command -v python)"
          cat build/release/outputs.txt >>"$GITHUB_OUTPUT"
      - name: Build the image from the wheel
        env:
          IMAGE: ${{ steps.dist.outputs.image }}
        run: |
          docker build --file deploy/Dockerfile --tag "$IMAGE" --build-arg PACKAGE="$(echo dist/*.whl)" \
            --label org.opencontainers.image.source="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          docker run --rm "$IMAGE" --version
          docker save --output build/image.tar "$IMAGE"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: release
          path: |
            dist
            build/release
            build/image.tar
          overwrite: true
      - uses: actions/upload-pages-artifact@fc324d3547104276b827a68afc52ff2a11cc49c9 # v5.0.0
        with:
          path: build/site
          retention-days: 30 # for as long as a failed job can be run again

  # The remaining jobs publish. They run none of the project's code, and each can be run again.
  pypi:
    if: github.event_name == 'push'
    needs: [test, upgrade, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: release
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          skip-existing: true # an earlier attempt may have uploaded one of the two files

  registry:
    if: github.event_name == 'push'
    needs: [test, upgrade, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      packages: write
    env:
      IMAGE: ${{ needs.build.outputs.image }}
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: release
      - name: Log in
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
      - name: Push the image and the chart
        env:
          CHARTS: ${{ needs.build.outputs.charts }}
        run: |
          docker load --input build/image.tar
          docker push "$IMAGE"
          helm push build/release/*.tgz "$CHARTS"
      - name: Move the image's tag `latest`
        if: needs.build.outputs.latest == 'true'
        env:
          LATEST_IMAGE: ${{ needs.build.outputs.latest-image }}
        run: |
          docker tag "$IMAGE" "$LATEST_IMAGE"
          docker push "$LATEST_IMAGE"

  github-release:
    if: github.event_name == 'push'
    needs: [build, pypi, registry]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: release
      - name: Publish the release, once it has all its files
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          TAG: ${{ github.ref_name }}
          PRERELEASE: ${{ needs.build.outputs.prerelease }}
          LATEST: ${{ needs.build.outputs.latest }}
        run: |
          gh release view "$TAG" || gh release create "$TAG" --draft --verify-tag --title "$TAG" --notes ""
          gh release upload "$TAG" --clobber dist/* build/release/*.tgz
          gh release edit "$TAG" --draft=false --prerelease="$PRERELEASE" --latest="$LATEST" \
            --notes-file build/release/notes.md

  site:
    if: github.event_name == 'push' && needs.build.outputs.latest == 'true'
    needs: [build, pypi, registry]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    permissions:
      id-token: write
      pages: write
    steps:
      - uses: actions/deploy-pages@cd2ce8fcbc39b97be8ca5fce6e763baed58fa128 # v5.0.0
        id: deploy
