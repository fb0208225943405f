#!/usr/bin/env bash
# Runs the tests of everything that talks to the kernel under a kernel of Debian, in one guest.
#
#   scripts/test-kernel.sh [SERIES]   such as 6.12; the default is that of this release of Debian
#
# PACKAGES=REGEX picks some of the packages below, and TESTS=REGEX replaces their choice of tests.
set -euo pipefail
cd "$(dirname "$0")/.."

# Each package, and which of its tests run. The emulation is slow, so those that only add load or repetitions are left out.
suite=(
  vip/nat .
  vip/firewall .
  vip/drain '^Test(FlowsSurviveAMove|AllExpiresByItself|ANewProcessGoesOn|Available|ErrorMessagesReachTheOldOwner|AFlowFromAPortThatWasUsedBefore|AReusedPortAtABoundListener)$'
  vip/conntrack .
  vip/conntracksync .
  test/system/rehash '^TestConnectionsSurvive$/^two_subnets|AtABoundListener|Retired'
  test/system/absence '/one_of_two_is_cut|the_owner_is_cut'
  vip/addr .
  vip/arp .
  vip/ndp .
  sync/backend/hostnet .
  sync/backend/noderoutes .
  test/system/dsr '^Test(Packets|Probes)$'
  test/system/vip 'TestVIP/^guests|^services:_(failover|half_closed|source_ports_run_out|in_transit_at_a_takeover|a_UDP_client_.*|all_rules_flushed|guests_of_a_bridge|an_address_on_a_bridge|source_routing)$'
)
skip='Thousand|KilledAtAnyMoment|SavedRuleset'

if [ "${1:-}" = --in-guest ]; then
  binaries=$2 skip=$4 status=0
  for ((i = 0; i < ${#suite[@]}; i += 2)); do
    package=${suite[i]} tests=${3:-${suite[i + 1]}}
    [ -e "$binaries/$package.test" ] || continue
    if output=$(cd "$package" && "$binaries/$package.test" -test.v -test.timeout 10m -test.run "$tests" -test.skip "$skip" 2>&1) &&
      [[ $output != *'no tests to run'* ]]; then
      printf 'ok    Linux %s  %s (%s tests)\n' "$(uname -r)" "$package" "$(grep -c -e '--- PASS' <<<"$output")"
    else
      printf '%s\nFAIL  Linux %s  %s\n' "$output" "$(uname -r)" "$package"
      status=1
    fi
  done
  exit "$status"
fi

if [ "$(dpkg --print-architecture)" != amd64 ]; then
  echo "skipped: the tests under Debian's kernel run only on amd64"
  [ "${CI:-}" != true ]
  exit
fi

kernel=$(scripts/debian-kernel.sh "${1:-}")
binaries=$(mktemp -d)
trap 'rm -rf "$binaries"' EXIT
for ((i = 0; i < ${#suite[@]}; i += 2)); do
  if [[ ${suite[i]} =~ ${PACKAGES:-.} ]]; then
    scripts/go-env.sh go test -vet=off -c -ldflags '-s -w' -o "$binaries/${suite[i]}.test" "./${suite[i]}"
  fi
done
[ -n "$(ls "$binaries")" ] || { echo "test-kernel: PACKAGES='$PACKAGES' matches no package in $0" >&2; exit 2; }
if [ -d "$binaries/test" ] && [ -z "${HEADGATE_TEST_BINARY:-}" ]; then
  export HEADGATE_TEST_BINARY=$binaries/headgate
  scripts/go-env.sh go build -ldflags '-s -w' -o "$HEADGATE_TEST_BINARY" ./cmd/headgate
fi
scripts/on-kernel.sh "$kernel" scripts/test-kernel.sh --in-guest "$binaries" "${TESTS:-}" "$skip"
