#!/usr/bin/env bash
# Prints the version of the binary and of the packages: the release, the commit's time and the commit, such as
# 1.1.0+1798955361.g0123456789ab. The time makes dpkg and rpm take a later commit for an upgrade, and needs no tags and no history.
# A copy of the files that is neither a clone nor made by `git archive` has the release alone.
#
#   packaging/version.sh --time   prints the commit's time instead, in Unix seconds, or 0 if it is unknown
set -euo pipefail
cd "$(dirname "$0")/.."

# `git archive` fills in the second line.
{ read -r release && read -r seconds commit; } <cmd/headgate/cli/release.txt
changed=

if [ -e .git ] && stamp=$(git log -1 --no-show-signature --format='%ct %H'); then
  read -r seconds commit <<<"$stamp"
  [ -z "$(git status --porcelain)" ] || changed=.dirty
elif [ -e .git ] && ! [[ $seconds =~ ^[0-9]+$ ]]; then
  echo "version: git cannot read this clone, so its commit is unknown; correct the error above" >&2
  exit 1
fi
[[ $seconds =~ ^[0-9]+$ ]] || seconds=0

if [ "${1:-}" = --time ]; then
  echo "$seconds"
elif [ "$seconds" = 0 ]; then
  echo "$release"
else
  echo "$release+$seconds.g${commit:0:12}$changed"
fi
