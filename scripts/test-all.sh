#!/usr/bin/env bash
# Runs the stages of `make test`, goes on after a failure, and prints what took how long. CONTRIBUTING.md explains the order.
set -uo pipefail
cd -P "$(dirname "$0")/.." || exit

# These only compute. They start no goroutines, but for the two tests in $concurrent.
pure='^\./(gateway/.*|cmd/headgate/(migrate/.*|reference|text)|sync/(answers/difference|config.*)|vip/(election|speaker)|bench/(churn|cpu|figure|planning|propagation)|lua|web|test/(arch|seed))$'
concurrent=(-run '^Test(ManySecretsAtOnceEqualOneByOne|Run)$' ./gateway/compose ./vip/speaker)
# The rest of test/ drives the binary or nginx from outside, where the race detector would watch only the harness.
raced='^\./test/(cli|cli/endtoend|cluster|detect|netns|script)$'
# These depend on real heartbeats, or have time-outs that may not be raised.
quiet='^\./test/(vip|detect|conformance)$'
longest=(./test/{cni,chaos,cluster,nginx,cli,hostile,acceptance,ansible,protection})

times=$(mktemp -d)
trap 'rm -rf "$times"' EXIT
exec > >(tee --ignore-interrupts "$times/output") 2>&1
export HEADGATE_TEST_BINARY=$PWD/bin/headgate
export GORACE=atexit_sleep_ms=0 # a second for each process otherwise
seed=${HEADGATE_TEST_SEED:-1}
# The flags of `make build`, so that the tree is compiled twice and no more: with them, and with the race detector.
plain=(env CGO_ENABLED=0 GOFLAGS='-trimpath -buildvcs=false')
# Compiler and linker take a third less CPU time if they seldom collect garbage. What is tested collects as usual.
export GOGC=off GOMEMLIMIT=1500MiB
usual=(env -u GOGC -u GOMEMLIMIT)
test=(go test -vet=off -count=1 -shuffle="${seed/random/on}" -timeout 40m -parallel 4 -exec "${usual[*]} '$PWD/scripts/timed.sh' '$times/packages' .")
# It acts only within one session where the kernel has autogroups, so nothing here may start a new one.
low=(nice -n 10)
# Linters hold more than the limit above.
analysing=("${low[@]}" env -u GOMEMLIMIT GOGC=300)

stage() { scripts/timed.sh "$times/stages" "$@"; }
# background is "&", but Ctrl-C still ends the command.
background() { (trap - INT QUIT && "$@") & }

compute() {
  stage lint "${analysing[@]}" make --keep-going lint
  stage 'pure packages' "${low[@]}" "${plain[@]}" "${test[@]}" "${computing[@]}"
  stage 'Lua, go.mod, vulnerabilities' "${analysing[@]}" make --keep-going lua-test tidy-check vulncheck
}

race_units() {
  stage 'packages with goroutines' "${test[@]}" -race -p 2 "${units[@]}"
  stage 'goroutines of pure packages' "${test[@]}" -race "${concurrent[@]}"
}

package() {
  if [[ $1 =~ $raced ]]; then "${test[@]}" -race "$1"; else "${plain[@]}" "${test[@]}" "$1"; fi ||
    echo "$1" >>"$times/failed"
}

# The kernel's tests keep one core busy, and no load makes them late. They start near the end, to fill the last step.
kernel() {
  read -r <"$times/near-the-end"
  if [ "$(dpkg --print-architecture)" = amd64 ]; then
    stage kernel make test-kernel
  else
    echo "skipped: the tests under Debian's kernel run only on amd64"
  fi
}

two_at_a_time() (
  background race_units
  for name in "${waiting[@]}"; do
    [ "$name" != "${waiting[-20]}" ] || echo >"$times/near-the-end"
    while [ "$(jobs -rp | wc -l)" -ge 2 ]; do wait -n; done
    background package "$name"
  done
  wait
)

background stage 'Debian and npm packages' "${usual[@]}" make deps
installer=$!
stage build make build
built=$?
wait "$installer" && [ "$built" = 0 ] || exit

all=$(go list -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' ./... | sed 's/^headgate/./') || exit
mapfile -t computing < <(grep -E "$pure" <<<"$all")
mapfile -t units < <(grep -vE "$pure|^\./test/" <<<"$all")
mapfile -t waiting < <({ printf '%s\n' "${longest[@]}"; grep '^\./test/' <<<"$all"; } | grep -vE "$pure|$quiet|/boot$" | awk '!seen[$0]++')

# It rewrites files of the main module, so only other modules are built beside it.
background stage 'generated files' make generate-check
generator=$!
stage 'build of what tests need' make testcluster testflannel testcollector testprovider testconformance || exit
wait "$generator"
stage 'build with the race detector' go list -race -export -f '{{""}}' "${units[@]}" ./test/cluster/harness || exit

mkfifo "$times/near-the-end"
background kernel
guest=$!
background compute
compilers=$!
# Each unit of a booted host gets as much CPU time as this whole session, so that tests beside them would time out.
package ./test/boot
two_at_a_time
wait "$compilers"

(background package ./test/detect && package ./test/vip && wait)
stage conformance "${usual[@]}" make test-conformance TESTS="$([ "${CI:-}" = true ] && echo all || echo quick)"
wait "$guest" # a plain wait would wait for tee, too

table() { awk '{ printf "%6d s %6d s  ", $1, $2; $1 = $2 = $3 = ""; print substr($0, 4) }'; }
printf '\n  wall      CPU    stage\n' && table <"$times/stages"
printf '\n  wall      CPU    slowest packages\n' && sort -rn "$times/packages" | sed -n 1,20p | table
printf '\n%d min %d s in all\n' $((SECONDS / 60)) $((SECONDS % 60))
awk '$3 != 0' "$times/stages" | cut -d' ' -f4- >>"$times/failed"
[ -s "$times/failed" ] || exit 0
# The logs of a failed test are long, and CI may show only the end.
grep -aE '^ *(--- FAIL|[a-z0-9_]+\.go:[0-9]+: )|\[(crit|alert|emerg)\]' "$times/output" | grep -av ': 0 of [0-9]* requests failed' | cut -c1-250 | sed -n 1,60p
sed 's/^/FAILED: /' "$times/failed"
exit 1
