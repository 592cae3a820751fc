name: Free disk space
description: >-
  Deletes the toolchains of the runner, which a job in a container does not use. The runner of a
  private repository has only 14 GB for certain. The container needs `--volume /usr:/runner/usr`.

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        # A runner of your own keeps its programs.
        [ "$RUNNER_ENVIRONMENT" = github-hosted ] || exit 0
        cd /runner/usr
        rm -rf local/lib/android local/.ghcup local/julia* local/share/{chromium,powershell} \
          share/{dotnet,swift,miniconda} lib/{jvm,google-cloud-sdk} "${RUNNER_TOOL_CACHE:?}"/*
        df -h "$GITHUB_WORKSPACE"
