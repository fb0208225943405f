#!/usr/bin/env bash
# Usage: packaging/repositories.sh FOLDER
#
# Writes the static repositories FOLDER/apt and FOLDER/dnf from the packages in FOLDER, which may be of several versions.
#
#   SIGNING_KEY=path    a secret OpenPGP key that signs the indexes, with its passphrase in NFPM_PASSPHRASE. The public key is written to
#                       FOLDER/headgate.asc. dnf also checks each rpm, so build the packages with the same key
set -euo pipefail
shopt -s nullglob
umask 022
export LC_ALL=C

die() { printf 'repositories: %s\n' "$*" >&2; exit 2; }

source "$(dirname "$0")/signing.sh"

write_apt_repository() (
  local suite=dists/stable deb arch arches
  mkdir -p "$staged/apt/pool"
  cd "$staged/apt"
  for deb in "$@"; do
    arch=$(dpkg-deb --field "$deb" Architecture)
    mkdir -p "pool/$arch" "$suite/main/binary-$arch"
    cp "$deb" "pool/$arch/"
  done
  arches=$(cd pool && echo *)
  for arch in $arches; do
    apt-ftparchive packages "pool/$arch" >"$suite/main/binary-$arch/Packages"
    gzip -9nk "$suite/main/binary-$arch/Packages"
  done
  # Written inside the suite, the file would list its own checksum.
  apt-ftparchive -oAPT::FTPArchive::Release::{Origin=headgate,Label=headgate,Suite=stable,Codename=stable,Components=main} \
    -o "APT::FTPArchive::Release::Architectures=$arches" release "$suite" >Release
  mv Release "$suite/"
  sign --output "$suite/InRelease" --clearsign "$suite/Release"
)

write_dnf_repository() {
  mkdir "$staged/dnf"
  cp "$@" "$staged/dnf/"
  createrepo_c --quiet --no-database "$staged/dnf"
  sign --detach-sign "$staged/dnf/repodata/repomd.xml"
}

[[ $# = 1 && -d $1 ]] || die "name one folder with .deb or .rpm files"
folder=$(realpath "$1")
debs=("$folder"/*.deb)
rpms=("$folder"/*.rpm)
((${#debs[@]} + ${#rpms[@]})) || die "$folder has no .deb or .rpm file: build them with 'make package'"

# A failed run must leave the previous repositories intact.
staged=$(mktemp -d "$folder/.repositories.XXXXXX")
trap 'forget_key; rm -rf "$staged"' EXIT

import_key
if [ -n "${SIGNING_KEY:-}" ]; then run_gpg --export >"$staged/headgate.asc"; fi
if ((${#debs[@]})); then write_apt_repository "${debs[@]}"; fi
if ((${#rpms[@]})); then write_dnf_repository "${rpms[@]}"; fi
chmod -R a+rX "$staged"
rm -rf "${folder:?}"/{apt,dnf,headgate.asc}
mv "$staged"/* "$folder/"
