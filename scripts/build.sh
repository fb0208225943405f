#!/usr/bin/env bash
# Builds bin/headgate. The first build takes minutes, so this prints its progress every few seconds. A quick build prints nothing.
set -euo pipefail
cd "$(dirname "$0")/.."

readonly seconds_between_reports=5

# Reads the output of `go build -v`, which names each package that is being compiled. All other lines, such as errors, are passed on.
report_progress() {
  local line total='' compiled=0 last_report=$SECONDS
  while IFS= read -r line; do
    if ! [[ $line =~ ^[[:alnum:]._~/-]+$ ]]; then
      printf '%s\n' "$line" >&2
      continue
    fi
    compiled=$((compiled + 1))
    if ((SECONDS - last_report >= seconds_between_reports)); then
      total=${total:-$(scripts/go-env.sh go list -deps ./cmd/headgate | wc -l)}
      printf 'build: %d s, package %d of at most %d: %s\n' "$SECONDS" "$compiled" "$total" "$line"
      last_report=$SECONDS
    fi
  done
}

# Unlike a package, the binary can do without the commit. It then reports the release alone.
link_flags="-s -w -X headgate/cmd/headgate/cli.version=$(packaging/version.sh || true)"
scripts/go-env.sh go build -v -ldflags "$link_flags" -o bin/headgate ./cmd/headgate 2>&1 | report_progress
