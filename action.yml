name: zlayer
description: Build and deploy to a zlayer cluster, without a stored secret
inputs:
  server:
    description: The cluster, as `zlayer access trust add` prints it. It is not secret.
    required: true
  deployment:
    description: The deployment. Only needed if the repository may deploy several.
    default: ""
  run:
    description: The commands to run.
    default: zlayer ship
outputs:
  url:
    description: What the commands have written to $GITHUB_OUTPUT as `url`.
    value: ${{ steps.run.outputs.url }}
runs:
  using: composite
  steps:
    - name: Install zlayer
      shell: bash
      run: |
        python3 "$GITHUB_ACTION_PATH/packaging/client.py" "$RUNNER_TEMP/zlayer"
        pipx install --force "$RUNNER_TEMP"/zlayer/zlayer_client-*.whl
    - name: Run
      id: run
      shell: bash
      run: bash -euo pipefail -c "$ZLAYER_RUN"
      env:
        ZLAYER_RUN: ${{ inputs.run }}
        ZLAYER_SERVER: ${{ inputs.server }}
        ZLAYER_DEPLOYMENT: ${{ inputs.deployment }}
