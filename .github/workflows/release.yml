# A tag such as v1.2.3 publishes the files of packaging/release, if the checks pass.
name: release
on:
  push:
    tags: ["v[0-9]*"]
permissions:
  contents: read
jobs:
  check:
    uses: ./.github/workflows/check.yml
  build:
    runs-on: ubuntu-24.04
    # The programs need a C library that is at least as new as the one here, which is that of Debian 12.
    container: rust:1.95-bookworm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: azure/setup-helm@v4
        with:
          version: v4.2.0
      # The checkout belongs to a user outside of the container.
      - run: git config --global --add safe.directory "$PWD"
      - run: TAG="$GITHUB_REF_NAME" packaging/release
      - uses: actions/upload-artifact@v4
        with:
          name: shipped
          path: target/shipped
          if-no-files-found: error
  publish:
    needs: [check, build]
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
      - run: gh release create "$GITHUB_REF_NAME" shipped/* --verify-tag --title "Ringlog ${GITHUB_REF_NAME#v}" --notes-file notes.md
        env:
          GH_TOKEN: ${{ github.token }}
