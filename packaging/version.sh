#!/usr/bin/env bash
# Prints the version of the binary and of the packages. In a checkout of git it is the release, the number of commits and the commit,
# such as 0.6.0+3100.g0123456789ab, so that dpkg and rpm take each later commit for an upgrade. Elsewhere it is the release alone.
set -euo pipefail
cd "$(dirname "$0")/.."

release=0.7.0

if [ -e .git ] && commit=$(git describe --always --abbrev=12 --exclude '*' --dirty=.dirty 2>/dev/null); then
  echo "$release+$(git rev-list --count HEAD).g$commit"
else
  echo "$release"
fi
