# A tag such as v1.2.3 publishes the image and the files of packaging/release, if the checks pass.
name: release
on:
  push:
    tags: ["v[0-9]*"]
permissions:
  contents: read
env:
  REGISTRY: ghcr.io
jobs:
  check:
    uses: ./.github/workflows/check.yml
  build:
    runs-on: ubuntu-24.04
    # The programs need a C library that is at least as new as the one here, which is that of Debian 12.
    container: rust:1.95-bookworm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: azure/setup-helm@v4
        with:
          version: v4.2.0
      # The checkout belongs to a user outside of the container.
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install -y --no-install-recommends g++-aarch64-linux-gnu qemu-user
      - run: rustup target add aarch64-unknown-linux-gnu
      # The name of an image has no capitals.
      - run: |
          export TAG="$GITHUB_REF_NAME" IMAGE="$REGISTRY/${GITHUB_REPOSITORY,,}"
          ARCHITECTURE=amd64 packaging/release
          ARCHITECTURE=arm64 packaging/release
        shell: bash
      - uses: actions/upload-artifact@v4
        with:
          name: shipped
          path: target/shipped
          if-no-files-found: error
  image:
    # The job `build` has compared the tag with the version.
    needs: [check, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v4
      - uses: docker/setup-buildx-action@v3
      - name: Build for this machine
        run: docker buildx build --load --file packaging/Containerfile --tag ringlog --build-arg SOURCE_COMMIT="${GITHUB_SHA::12}" .
      - name: Try the broker and its console
        run: |
          docker run --detach --name ringlog --publish 127.0.0.1:9644:9644 ringlog
          curl --fail --silent --retry 30 --retry-delay 1 --retry-all-errors http://localhost:9644/health/ready
          docker exec ringlog ringlog topic create orders
          curl --fail --silent http://localhost:9644/api/topics | grep orders
      - name: Publish
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          image=$REGISTRY/${GITHUB_REPOSITORY,,}
          tags=("${GITHUB_REF_NAME#v}")
          # Neither a release candidate nor a correction of an older version becomes `latest`.
          newest=$(git ls-remote --tags --refs origin | grep -oE 'v[0-9]+\.[0-9]+\.[0-9]+$' | sort -V | tail -n 1)
          if [ "$newest" = "$GITHUB_REF_NAME" ]; then tags+=(latest); fi
          publish() { # SUFFIX [OPTION...]
            local names=() tag
            for tag in "${tags[@]}"; do names+=(--tag "$image:$tag$1"); done
            docker buildx build --push --platform linux/amd64,linux/arm64 --file packaging/Containerfile "${names[@]}" "${@:2}" \
              --build-arg SOURCE_COMMIT="${GITHUB_SHA::12}" \
              --label org.opencontainers.image.source="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
              --label org.opencontainers.image.version="${GITHUB_REF_NAME#v}" \
              --label org.opencontainers.image.revision="$GITHUB_SHA" \
              --label org.opencontainers.image.licenses=Apache-2.0 .
          }
          publish ""
          publish -test --target test
  publish:
    # The chart names the image, so the image comes first.
    needs: image
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: shipped
          path: shipped
      - name: Take this version's section of the changelog, with links that work outside of the repository
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '$1 == "##" { on = $2 == version; next } on' CHANGELOG.md \
            | sed -E "s,\]\((docs/|README),]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1,g" > notes.md
          echo "The image is \`$REGISTRY/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}\`. The tag of the image for tests ends in \`-test\`." >> notes.md
      - run: gh release create "$GITHUB_REF_NAME" shipped/* --verify-tag --title "Ringlog ${GITHUB_REF_NAME#v}" --notes-file notes.md
        env:
          GH_TOKEN: ${{ github.token }}
