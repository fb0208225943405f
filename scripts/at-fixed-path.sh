#!/usr/bin/env bash
# Runs a command in the current folder, which the command sees under a path that is the same for every checkout.
#
# golangci-lint caches its results by absolute path. Without this script, each new clone analyses all dependencies again, which takes
# five minutes. The mount is visible only to the command. For a user who may not mount, the command simply runs in place.
set -euo pipefail

fixed=${XDG_CACHE_HOME:-${HOME:-/var}/.cache}/headgate/checkout
if ! { mkdir -p "$fixed" && unshare --mount mount --bind . "$fixed"; } 2>/dev/null; then
    exec "$@"
fi
# shellcheck disable=SC2016 # the inner shell expands these
exec unshare --mount sh -c 'mount --bind . "$0" && cd "$0" && exec "$@"' "$fixed" "$@"
