package main

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
)

// A tier is what one make target runs, such as `make test-full`.
type tier struct {
	name   string
	pieces []piece
	// complete means that the target installs all that its tests need, so that an unexpected skip is a failure outside CI too.
	complete bool
}

// A piece is a part of a tier that can run by itself. Its stages run one after the other.
type piece struct {
	name   string
	stages []stage
}

// A stage is a set of jobs that may run at the same time. All its test binaries are built before the first job starts, so that no compiler
// delays a heartbeat. Long jobs come first, because one that starts late leaves a core idle.
type stage struct {
	name     string
	parallel int
	// essential means that the later stages of the piece cannot run if this one fails.
	essential bool
	// rerunSetup allows one rerun of a test whose only failure was a timeout during its setup (needs.SetupTimedOut).
	rerunSetup bool
	jobs       []job
}

const (
	// kernelUnitTests lists the packages whose unit tests need root to change the kernel's network state.
	kernelUnitTests = `vip/drain vip/conntrack vip/conntracksync vip/nat vip/addr vip/arp vip/ndp vip/heartbeat vip/firewall
		sync/backend/hostnet sync/backend/nodeprobe sync/backend/noderoutes test/kit/netns test/kit/viplab`
	// kitWithServers lists the libraries whose own tests start an API server or a CA.
	kitWithServers = "test/kit/apiserver test/kit/pebble"
)

func plan(packages testPackages) []tier {
	return []tier{
		checkTier("check", packages, makeJobs("unit", "lua-test")),
		checkTier("check-tree", packages, nil),
		basicTier(packages),
		endToEndTier(packages),
		{name: "test-proofs", complete: true, pieces: proofs(packages)},
		{name: "test-full", complete: true, pieces: fullPieces(packages)},
		{name: "test-proxy", pieces: []piece{proxyPiece()}},
	}
}

// selectPieces returns the pieces in a list that is separated by commas or spaces, in that order. An empty list selects all.
func (t tier) selectPieces(list string) ([]piece, error) {
	var selected []piece
	for name := range strings.FieldsSeq(strings.ReplaceAll(list, ",", " ")) {
		i := slices.IndexFunc(t.pieces, func(p piece) bool { return p.name == name })
		if i < 0 {
			var names []string
			for _, p := range t.pieces {
				names = append(names, p.name)
			}
			return nil, fmt.Errorf("make %s has no piece %q: set PIECE to one of %s", t.name, name, strings.Join(names, ", "))
		}
		selected = append(selected, t.pieces[i])
	}
	if len(selected) == 0 {
		return t.pieces, nil
	}
	return selected, nil
}

// checkTier returns the checks that start no server, together with unitTests.
func checkTier(name string, packages testPackages, unitTests []job) tier {
	linters := makeJobs("go-lint", "web-lint", "lua-lint", "shell-lint")
	checks := packages.below("test/check").fastJobs()
	return tier{name: name, pieces: []piece{{stages: []stage{
		// This check runs first and alone, because it rewrites files that the other jobs read.
		{name: "generated files", parallel: 1, jobs: makeJobs("generate-check")},
		{name: "linters, architecture and docs", parallel: 3, jobs: slices.Concat(unitTests, linters, checks)},
	}}}}
}

// quickSuite is the one suite of test/e2e that `make test` runs.
const quickSuite = "test/e2e/quickstart"

func basicTier(packages testPackages) tier {
	units := packages.units().where(func(p testPackage) bool { return !strings.HasPrefix(p.folder, "bench/") })
	jobs := slices.Concat(makeJobs("lua-test"), testJobs(quickSuite), units.fastJobs())
	// The other tests of this package need root, but CI must guard the choice of the connections that are reset.
	jobs = append(jobs, only("sync/backend/noderoutes", "TestOnlyTheProxysConnectionsToBackendsMayBeAborted"))
	return unprivilegedTier("test", "unit tests, and the binary with nginx", jobs)
}

func endToEndTier(packages testPackages) tier {
	kit := packages.below("test/kit").without(kernelUnitTests).without(kitWithServers)
	jobs := slices.Concat(
		packages.below("test/e2e").without(quickSuite).fastJobs(), kit.fastJobs(), testJobs("test/tiers"), packages.below("bench").fastJobs())
	return unprivilegedTier("test-e2e", "the binary with nginx, and the tools of the tests", jobs)
}

func unprivilegedTier(name, description string, jobs []job) tier {
	// A job runs up to four tests at a time, so it fills a core. More jobs would end no sooner, and would starve processes for seconds.
	parallel := min(max(runtime.GOMAXPROCS(0), 2), 4)
	return tier{name: name, pieces: []piece{{stages: []stage{{name: description, parallel: parallel, jobs: jobs}}}}}
}

// buildStage takes make targets that are separated by spaces.
func buildStage(targets string) stage {
	return stage{name: "build", parallel: 1, essential: true, jobs: makeJobs(targets)}
}

// labStage returns a stage of suites that start hosts in network namespaces. Each runs several labs at a time, so two suites already keep
// two cores busy.
func labStage(name string, parallel int, jobs ...job) stage {
	return stage{name: name, parallel: parallel, rerunSetup: true, jobs: jobs}
}
