name: Release

on:
  workflow_dispatch:

permissions:
  contents: read

concurrency: release

jobs:
  checks:
    uses: ./.github/workflows/checks.yml

  publish:
    needs: checks
    runs-on: ubuntu-latest
    environment: release
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: "26"
      - run: npm run build
      - run: npm pack
      - uses: actions/upload-artifact@v4
        with:
          name: conclave
          path: conclave-*.tgz
      - uses: actions/setup-node@v5
        with:
          registry-url: ${{ vars.REGISTRY }}
      - run: npm run release -- --publish "$REGISTRY"
        env:
          REGISTRY: ${{ vars.REGISTRY }}
          NODE_AUTH_TOKEN: ${{ secrets.NPM_TOKEN }}
