#!/bin/sh
# Runs a command with the Go settings of this project, for example: scripts/go-env.sh go test ./vip/election
#
# Go reuses a compiled package only if the compiler flags are the same. So every build, test and linter starts through this script, and
# all of them share one build cache. Leading NAME=value arguments override a setting, as they do with env.
set -eu

# The binaries are stripped, so generating debug information would be wasted work. For a debugger, use a plain `go build`.
optimized='-dwarf=false'
not_inlined='-dwarf=false -l'

# The linters include vet, so `go test` need not run it.
GOFLAGS="-trimpath -buildvcs=false -vet=off -gcflags=all=$optimized"

# The generated code of Kubernetes is huge, and headgate calls little of it. Without inlining, it compiles faster.
# Only the API server of the tests contains k8s.io/kubernetes.
for tree in api client-go/applyconfigurations client-go/informers client-go/kubernetes client-go/listers kubernetes; do
  GOFLAGS="$GOFLAGS '-gcflags=k8s.io/$tree/...=$not_inlined'"
done
# These packages decode the objects that the daemon watches, so they stay fully optimized. The last matching pattern wins.
for package in core/v1 discovery/v1 networking/v1; do
  GOFLAGS="$GOFLAGS -gcflags=k8s.io/api/$package=$optimized"
done
# Only one-off commands such as `headgate migrate` and `headgate doctor` run this code.
for tree in headgate/cmd headgate/migrate headgate/ops/backup headgate/ops/clustersetup headgate/ops/doctor sigs.k8s.io/kustomize; do
  GOFLAGS="$GOFLAGS '-gcflags=$tree/...=$not_inlined'"
done

# The compiler and the linker are faster if they seldom collect garbage. -toolexec keeps this setting away from the tested programs.
GOFLAGS="$GOFLAGS '-toolexec=env GOGC=off GOMEMLIMIT=1500MiB'"

# Another Go release shares nothing with this cache either. Under make, the Makefile has chosen the toolchain, and explains why.
if [ -z "${MAKELEVEL:-}" ] && [ "${GOTOOLCHAIN:-local}" = local ]; then
  export GOTOOLCHAIN=auto
fi

exec env CGO_ENABLED=0 GOFLAGS="$GOFLAGS" "$@"
