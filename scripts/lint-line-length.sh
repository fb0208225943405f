#!/usr/bin/env bash
# Fails for each line of Go or Lua that is wider than 140 columns. A tab counts as one column.
# Struct tags and go:generate lines are exempt, because they cannot be wrapped.
set -euo pipefail
cd "$(dirname "$0")/.."
export LC_ALL=C.UTF-8

long_lines() {
  # git grep exits with 1 if it finds nothing.
  git grep -n --untracked -P -e '^.{141,}$' --and --not -e '`(json|mapstructure|query|path):"|^//go:generate' -- '*.go' '*.lua' || [ $? -eq 1 ]
}

long_lines | awk -F: '{ print $1 ":" $2 ":141: the line is wider than 140 columns" } END { exit NR > 0 }'
