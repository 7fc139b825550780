name: Release

on:
  workflow_dispatch:
    inputs:
      registry:
        description: URL of the npm registry. The secret NPM_TOKEN is sent there
        type: string
        required: true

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
          registry-url: ${{ inputs.registry }}
      - run: npm run release -- --publish "$REGISTRY"
        env:
          REGISTRY: ${{ inputs.registry }}
          NODE_AUTH_TOKEN: ${{ secrets.NPM_TOKEN }}
