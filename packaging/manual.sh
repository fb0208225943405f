#!/usr/bin/env bash
# Copies the manual into the new folder $1, as the packages install it.
#
# docs/ becomes the top folder there. The pages outside docs/ move into project/, and the links between the two are changed to match.
set -euo pipefail
out=$(realpath -m "$1")
cd "$(dirname "$0")/.."

mkdir -p "$(dirname "$out")"
cp -r docs "$out"
find "$out" -mindepth 2 -maxdepth 2 -name '*.md' -exec sed -i 's|](\.\./\.\./|](../project/|g' {} +
sed -i 's|](\.\./|](project/|g' "$out"/*.md

mkdir -p "$out/project/ansible"
for page in README.md CHANGELOG.md CONTRIBUTING.md SECURITY.md ansible/README.md; do
  sed -E 's|]\(((\.\./)?)docs/|](\1../|g' "$page" >"$out/project/$page"
done
