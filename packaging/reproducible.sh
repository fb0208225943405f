# shellcheck shell=bash
# The settings that make a build reproducible. build.sh and release.sh source this file from the repository root.
umask 022
export TZ=UTC LC_ALL=C

if [ -z "${PACKAGE_VERSION:-}" ]; then PACKAGE_VERSION=$(packaging/version.sh); fi
if [ -z "${SOURCE_DATE_EPOCH:-}" ]; then SOURCE_DATE_EPOCH=$(packaging/version.sh --time); fi
export PACKAGE_VERSION SOURCE_DATE_EPOCH
# Use exactly this Go release even if a newer one is installed, because each release produces a different binary.
GOTOOLCHAIN=$(sed -n 's/^toolchain //p' go.mod)
export GOTOOLCHAIN

# Example: build_binary darwin arm64 build/headgate
build_binary() {
  local link_flags="-s -w -X headgate/cmd/headgate/cli.version=$PACKAGE_VERSION"
  GOOS=$1 GOARCH=$2 scripts/go-env.sh go build -ldflags "$link_flags" -o "$3" ./cmd/headgate
}
