#!/usr/bin/env bash
# Builds dist/headgate_<version>_{amd64,arm64}.{deb,rpm}, byte for byte the same wherever and whenever it is run on one commit.
#
#   ARCHES="amd64"            only these
#   PACKAGERS="deb"           only these
#   PACKAGE_VERSION=1.2.3     the version; without it, that of packaging/version.sh
#   SIGNING_KEY=path          a secret OpenPGP key that signs the packages, with its passphrase in NFPM_PASSPHRASE. A signature holds the
#                             time at which it was made, so two signed builds differ
#   SOURCE_DATE_EPOCH=...     the time in all files; without it, that of the commit
#   NFPM=path                 a built nfpm, to save a minute
set -euo pipefail
cd "$(dirname "$0")/.."
source packaging/reproducible.sh

if [ -n "${SIGNING_KEY:-}" ] && ! [ -f "$SIGNING_KEY" ]; then
  echo "package: SIGNING_KEY names no file: write the path of one that 'gpg --armor --export-secret-keys' has written" >&2
  exit 2
fi
out=build/package
rm -rf "$out"
mkdir -p "$out" dist

pages() {
  "$out/host" dev man --out "$out/share"
  gzip -9n "$out"/share/man/man1/*.1
}

changelog() {
  echo "headgate ($PACKAGE_VERSION) stable; urgency=medium"
  echo
  echo "  * Release $PACKAGE_VERSION. Before an upgrade, read operations/upgrade.md."
  echo
  echo " -- $(sed -n 's/^maintainer: //p' packaging/nfpm.yaml)  $(date -u -R -d "@$SOURCE_DATE_EPOCH")"
}

# Of every module that is linked in: its licence must go with the binary.
licenses() {
  local system
  for system in linux darwin; do # the workstation archives use the same file
    GOOS=$system scripts/go-env.sh go list -deps \
      -f '{{with .Module}}{{if .Version}}{{.Path}} {{.Version}} {{.Dir}}{{end}}{{end}}' ./cmd/headgate
  done | sort -u |
    while read -r path version dir; do
      local file
      for file in "$dir"/LICENSE* "$dir"/LICENCE* "$dir"/COPYING* "$dir"/NOTICE*; do
        [ -f "$file" ] || continue
        printf '==== %s %s: %s\n\n' "$path" "$version" "${file##*/}"
        cat "$file"
        echo
      done
    done
  printf '==== the dashboard\n\n'
  cat web/dist/licences.txt
}

build_binary linux "$(go env GOHOSTARCH)" "$out/host"
pages
packaging/manual.sh "$out/doc"
"$out/host" dev schemas --out "$out/schemas"
changelog | gzip -9n >"$out/changelog.gz"
licenses | gzip -9n >"$out/third-party-licenses.gz"
for ARCH in ${ARCHES:-amd64 arm64}; do
  export ARCH
  mkdir -p "$out/$ARCH"
  if [ "$ARCH" = "$(go env GOHOSTARCH)" ]; then
    cp "$out/host" "$out/$ARCH/headgate"
  else
    build_binary linux "$ARCH" "$out/$ARCH/headgate"
  fi
  for packager in ${PACKAGERS:-deb rpm}; do
    ${NFPM:-scripts/go-env.sh go tool -modfile=tools/go.mod nfpm} package -f packaging/nfpm.yaml -p "$packager" -t "dist/headgate_${PACKAGE_VERSION}_$ARCH.$packager"
  done
done
