name: Linux

on:
  workflow_call:
    inputs:
      part:
        description: Part of the long run. Without one, the checks of a commit run
        type: string

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-latest
    timeout-minutes: ${{ inputs.part && 360 || 90 }}
    container:
      image: node:26-bookworm
      # The proofs mount file systems and create namespaces.
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
        with:
          # The proofs build earlier releases from the history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
      # Git refuses to clone a repository of another user.
      - run: chown -R root .
      - if: ${{ !inputs.part }}
        run: .ci/run
      - if: ${{ inputs.part }}
        run: .ci/run --whole "$PART"
        env:
          PART: ${{ inputs.part }}
