#!/usr/bin/env bash
# Fails for each line of Go or Lua that is wider than 140 columns and was written since release 0.3. A tab counts as one column.
# A line that the release has anywhere is exempt, so that moving code does not force anybody to rewrap it. So are struct tags and
# go:generate lines, which cannot be wrapped.
set -euo pipefail
cd "$(dirname "$0")/.."
export LC_ALL=C.UTF-8

release=97204fd189953042e4a4923c03c806bd392b6bc1
git cat-file -e "$release" || { echo "this check needs the history: run 'git fetch --unshallow'" >&2; exit 1; }

long_lines() { git grep -P -e '^.{141,}$' --and --not -e '`(json|mapstructure):"|^//go:generate' "$@" -- '*.go' '*.lua'; }

awk -F: '
  function squeezed(text) { gsub(/[ \t]/, "", text); return text }
  NR == FNR { released[squeezed($0)]; next }
  !(squeezed(substr($0, length($1 $2) + 3)) in released) { print $1 ":" $2 ":141: the line is wider than 140 columns"; failed = 1 }
  END { exit failed }
' <(long_lines -h "$release") <(long_lines -n --untracked)
