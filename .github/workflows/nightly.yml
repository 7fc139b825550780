name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: "26"
      - run: npm run build
      - id: list
        shell: bash
        run: |
          parts=$(npm run --silent ci:proofs -- --list | tail -n 1)
          echo "parts=$parts" >> "$GITHUB_OUTPUT"

  # Each part has a job, because all together take longer than a job may.
  whole:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    uses: ./.github/workflows/linux.yml
    with:
      part: ${{ matrix.part }}
