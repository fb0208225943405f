#!/usr/bin/env bash
# Installs the npm packages of the dashboard and the manual, unless they match the lock file already.
set -euo pipefail
cd "$(dirname "$0")/../web"

stamp=node_modules/.installed-lock.json
cmp -s package-lock.json "$stamp" && exit 0
if ! node -e 'process.exit(parseInt(process.versions.node) >= 18 ? 0 : 1)' 2>/dev/null || ! command -v npm >/dev/null; then
  echo "web-deps: the dashboard and the manual need Node 18 or newer with npm on PATH; 'make deps' installs them where there is no Node" >&2
  exit 1
fi
npm ci --include=dev --include=optional --loglevel=error
cp package-lock.json "$stamp"
