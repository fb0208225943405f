#!/usr/bin/env bash
# Builds the headgate binary of an earlier commit from this repository's history, so that a test or a benchmark can compare with it.
# It does nothing if the output file exists. Example: scripts/build-release.sh af3cb985b 1.2.0 bin/headgate-1.2
set -euo pipefail
cd "$(dirname "$0")/.."

readonly commit=$1 version=$2 output=$3 root=$PWD

if [ -x "$output" ]; then
  exit 0
fi
if ! git cat-file -e "$commit"; then
  echo "release $version is built from commit $commit, which this checkout lacks; run 'git fetch --unshallow'" >&2
  exit 1
fi

source_dir=$(mktemp -d)
trap 'rm -rf "$source_dir"' EXIT
git archive "$commit" | tar -C "$source_dir" -xf -
# Go would otherwise download the toolchain that the release names, and compile everything again with it.
sed -i "s/^toolchain .*/$(grep '^toolchain ' go.mod)/" "$source_dir/go.mod"
set_version="-X headgate/cmd/headgate/cli.version=$version"
# Today's compiler flags let Go find all dependencies in its build cache.
scripts/go-env.sh go build -C "$source_dir" -ldflags "-s -w $set_version" -o "$root/$output" ./cmd/headgate
