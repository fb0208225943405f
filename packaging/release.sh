#!/usr/bin/env bash
# Builds all files of a release into dist/headgate_<version>/. docs/development/releasing.md lists them.
# The variables of packaging/build.sh apply, and also:
#
#   SYSTEMS="linux"    build workstation archives only for these operating systems (default: linux darwin)
set -euo pipefail
cd "$(dirname "$0")/.."
source packaging/reproducible.sh
source packaging/signing.sh

export ARCHES=${ARCHES:-amd64 arm64} PACKAGERS=${PACKAGERS:-deb rpm}
readonly systems=${SYSTEMS:-linux darwin}
readonly release_name=headgate_$PACKAGE_VERSION
readonly scratch=$PWD/build/release
# The files move to dist/ only at the end, so that a failed build never looks like a release.
readonly staged=$scratch/$release_name

say() { printf 'release: %s\n' "$*"; }
die() { say "$*" >&2; exit 2; }

check_clone() {
  local changes committed newest_ancestor
  changes=$(git status --porcelain)
  [ -z "$changes" ] || die "this checkout has uncommitted files, so nobody could reproduce the release: commit or stash them"
  # A rebase gives many commits the same second, and then their hashes decide which version is higher.
  committed=$(packaging/version.sh --time)
  newest_ancestor=$(git log --no-show-signature --skip=1 --format=%ct | sort -n | tail -n 1)
  [[ $PACKAGE_VERSION != *"+$committed."* ]] || ((committed > ${newest_ancestor:-0})) ||
    die "this commit is not newer than all earlier ones, so its packages may be no upgrade: add one with 'git commit --allow-empty'"
}

check_inputs() {
  local name
  [ ! -e .git ] || check_clone
  [[ $PACKAGE_VERSION =~ ^([0-9]+\.[0-9]+)\.[0-9]+[0-9A-Za-z.+~]*$ ]] ||
    die "PACKAGE_VERSION=$PACKAGE_VERSION is not a version: write one such as 1.2.3"
  grep -qxF "## ${BASH_REMATCH[1]}" CHANGELOG.md || die "CHANGELOG.md has no section '## ${BASH_REMATCH[1]}': write it first"
  for name in $systems; do
    [[ $name =~ ^(linux|darwin)$ ]] || die "SYSTEMS contains $name: write linux, darwin or both"
  done
  for name in $ARCHES; do
    [[ $name =~ ^(amd64|arm64)$ ]] || die "ARCHES contains $name: write amd64, arm64 or both"
  done
}

# packaging/build.sh also leaves the Linux binaries, the schemas and the licences in build/package.
build_packages() {
  local arch packager
  packaging/build.sh
  for arch in $ARCHES; do
    for packager in $PACKAGERS; do
      mv "dist/${release_name}_$arch.$packager" "$staged/"
    done
  done
}

build_archive_and_sbom() {
  local system=$1 arch=$2
  local name=${release_name}_${system}_$arch
  local folder=$scratch/$name sbom_flags=(-version "$PACKAGE_VERSION")
  mkdir "$folder"
  if [ "$system" = linux ]; then
    cp "build/package/$arch/headgate" "$folder/"
    sbom_flags+=(-npm-lock web/package-lock.json) # only the Linux binary embeds the dashboard
  else
    build_binary "$system" "$arch" "$folder/headgate"
  fi
  cp -r build/package/schemas packaging/copyright "$folder/"
  gzip -dc build/package/third-party-licenses.gz >"$folder/third-party-licenses.txt"
  tar -C "$scratch" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX -cf - "$name" |
    gzip -n >"$staged/$name.tar.gz"
  "$scratch/sbom" "${sbom_flags[@]}" "$folder/headgate" >"$staged/$name.cdx.json"
}

# Prints a Markdown file for readers who do not have the repository. Each link into docs/ becomes the path at which the packages install
# that page. For example, "[Upgrade](docs/operations/upgrade.md#update-nginx-or-openssl)" becomes "Upgrade (`/usr/share/doc/headgate/operations/upgrade.md`)".
with_installed_paths() {
  # shellcheck disable=SC2016 # the backticks are Markdown
  sed -E 's|\[([^]]+)\]\((\.\./)?docs/([^)#]+)[^)]*\)|\1 (`/usr/share/doc/headgate/\3`)|g' "$1"
}

build_ansible_collection() {
  cp -a ansible "$scratch/ansible"
  with_installed_paths ansible/README.md >"$scratch/ansible/README.md"
  # Ansible refuses to start without a UTF-8 locale, or with the non-blocking standard streams that some CI systems provide.
  LC_ALL=C.UTF-8 ansible-galaxy collection build --output-path "$staged" "$scratch/ansible" </dev/null 2>&1 | cat
}

trap forget_key EXIT
import_key
check_inputs
rm -rf "$scratch"
mkdir -p "$staged"
scripts/go-env.sh go build -C tools -o "$scratch/sbom" ./sbom
build_ansible_collection
say "building the packages for $ARCHES"
build_packages
packaging/repositories.sh "$staged"
for system in $systems; do
  for arch in $ARCHES; do
    say "building the archive for $system/$arch"
    build_archive_and_sbom "$system" "$arch"
  done
done
cp build/package/schemas/*.json "$staged/"
with_installed_paths CHANGELOG.md >"$staged/CHANGELOG.md"
(cd "$staged" && find . -type f -printf '%P\0' | sort -z | xargs -0 sha256sum --) >"$scratch/SHA256SUMS"
mv "$scratch/SHA256SUMS" "$staged/"
sign --detach-sign "$staged/SHA256SUMS"

rm -rf "dist/$release_name"
mv "$staged" dist/
say "wrote dist/$release_name:"
ls -1sh "dist/$release_name"
