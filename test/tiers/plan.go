package main

import (
	"regexp"
	"slices"
	"strings"
)

// A tier is what one make target runs. Its stages run one after the other.
type tier struct {
	name   string
	stages []stage
}

// A stage is a set of jobs that may share the machine. All its test binaries are built before its first job starts.
type stage struct {
	name string
	// parallel is the number of jobs that run at a time.
	parallel int
	// essential means that the later stages cannot run if this one fails.
	essential bool
	// rerunSetup allows one rerun of a test that failed by needs.SetupTimedOut alone.
	rerunSetup bool
	jobs       []job
}

// The folder of a package gives its tier: test/check, test/e2e, test/integration or test/system. All other packages have unit tests,
// and belong to the first tier unless they are listed here.
const (
	// kernelUnits need root, because they change the kernel's network state. They belong to the third tier.
	kernelUnits = `vip/drain vip/conntracksync vip/nat vip/addr vip/arp vip/ndp vip/heartbeat vip/firewall
		sync/backend/hostnet sync/backend/nodeprobe sync/backend/noderoutes test/kit/netns test/kit/viplab`
	// kitWithServers start an API server or a CA. They belong to the second tier.
	kitWithServers = "test/kit/apiserver test/kit/pebble"
)

// withoutGoroutines matches the unit packages that only compute, and so gain nothing from the race detector.
var withoutGoroutines = regexp.MustCompile(`^(gateway/.*|migrate/.*|cmd/headgate/(reference|text)|ops/diff|config.*|` +
	`internal/(shell|sorted|spelling|textfile|units)|` +
	`vip/(election|speaker)|bench/(churn|cpu|figure|planning|propagation|report)|lua|web)$`)

// longWithoutRaces matches the unit tests that simulate hours or draw many inputs. The race detector makes them ten times slower, and
// the other tests of their packages run the same goroutines under it. They run in `make test`.
const longWithoutRaces = `^Test(AServedCertificateNeverGetsWorse|ALastingProblemStaysVisible|ManyLastingProblemsAreNoStorm|` +
	`WhatIsSalvaged|BadProfilesKeepComing|AChangedEndpointAllocatesNoMoreInALargerSite)$`

// largestSite matches the test that loads about 20,000 objects in one sync run. Beside several API servers, it gets so little CPU
// time that this run outlasts the usual limit of a wait.
const largestSite = `^TestHostileAnnotations$`

// allowedSkips matches the only reasons for which CI may skip a test: another make target runs it. For HTTP/3, that is test-proxy.
var allowedSkips = regexp.MustCompile(`make test-(matrix|kernel|cache-suite)|has no HTTP/3`)

// plan returns the tiers of a tree.
func plan(t tree) []tier {
	return []tier{
		checkTier("check", t, targets("unit", "lua-test")),
		checkTier("check-tree", t, nil),
		basicTier(t),
		integrationTier(t),
		systemTier(t),
		proxyTier(),
	}
}

// checkTier has the cheap checks, which start no server. CI leaves out their unit tests, because `make test` runs them next.
func checkTier(name string, t tree, unitTests []job) tier {
	linters := targets("go-lint", "web-lint", "lua-lint", "shell-lint")
	checks := withoutIntegrationTests(tests(t.below("test/check")...))
	return tier{name: name, stages: []stage{
		// This check rewrites files that the other jobs read.
		{name: "generated files", parallel: 1, jobs: targets("generate-check")},
		{name: "linters, architecture and docs", parallel: 3, jobs: slices.Concat(unitTests, linters, checks)},
	}}
}

func basicTier(t tree) tier {
	ofTheKit := append(t.below("test/kit", kernelUnits, kitWithServers), "test/tiers")
	jobs := withoutIntegrationTests(tests(slices.Concat(t.below("test/e2e"), ofTheKit, t.units())...))
	return tier{name: "test", stages: []stage{
		{name: "unit tests, and the binary with nginx", parallel: 4, jobs: append(targets("lua-test"), jobs...)},
	}}
}

func integrationTier(t tree) tier {
	const (
		conformance = "test/integration/conformance"
		hostile     = "test/integration/hostile"
		// The race detector is only of use where the product runs inside the test, or is built by it.
		racedSuites = "test/integration/cluster test/integration/cli/endtoend"
		longSuites  = "test/e2e/protection test/integration/hostile test/integration/dashboard test/integration/balancing"
	)
	suites := append(tests(t.below("test/integration", conformance, hostile, racedSuites)...), job{pkg: hostile, skip: largestSite})
	for _, pkg := range t.withIntegrationTests {
		suites = append(suites, job{pkg: pkg, run: integrationTests})
	}
	concurrentUnits := raced(slices.DeleteFunc(t.units(), withoutGoroutines.MatchString)...)
	for i := range concurrentUnits {
		concurrentUnits[i].skip = integrationTests + "|" + longWithoutRaces
	}
	concurrentUnits = append(concurrentUnits,
		job{pkg: "gateway/compose", race: true, run: "^TestManySecretsAtOnceEqualOneByOne$"},
		job{pkg: "vip/speaker", race: true, run: "^TestRun$"})
	return tier{name: "test-integration", stages: []stage{
		{name: "build", parallel: 1, essential: true, jobs: targets("build testcluster testcollector testprovider testconformance")},
		{
			name: "dependencies, and the largest site", parallel: 2,
			jobs: append([]job{{pkg: hostile, run: largestSite}}, targets("vulncheck", "tidy-check", "programs-lint")...),
		},
		{
			name: "API server, browser and race detector", parallel: 4,
			jobs: slices.Concat(raced(racedSuites), startWith(longSuites, suites), tests(kitWithServers), concurrentUnits),
		},
		// The suite has timeouts that may not be raised, so it gets the machine to itself.
		{name: "Gateway API conformance", parallel: 1, jobs: []job{{pkg: conformance, flags: []string{"-tests=all"}}}},
	}}
}

func systemTier(t tree) tier {
	const (
		boot  = "test/system/boot"
		howto = "test/system/howto"
		// These two run heartbeats at the product's own pace, so that a busy machine would cause failovers.
		vip    = "test/system/vip"
		detect = "test/system/heartbeat"
	)
	// An emulated machine keeps one core busy, while the other suites mostly wait. Its clock counts instructions, so that load cannot make
	// its tests late.
	suites := startWith("test/system/cni test/system/ansible", tests(t.below("test/system", boot, howto, vip, detect)...))
	severalHosts := slices.Concat(targets("test-kernel QUICK=1"), suites, raced(kernelUnits))
	return tier{name: "test-system", stages: []stage{
		{name: "build", parallel: 1, essential: true, jobs: targets("build testcluster testflannel testprovider")},
		// Each unit of a booted host gets as much CPU time as this whole run, so any test beside them would time out.
		{name: "booted hosts", parallel: 1, rerunSetup: true, jobs: tests(boot)},
		{name: "several hosts, and Debian's kernel in qemu", parallel: 3, rerunSetup: true, jobs: severalHosts},
		// This package runs several edge hosts and API servers at a time by itself.
		{name: "how-to guides", parallel: 1, rerunSetup: true, jobs: tests(howto)},
		{name: "failover", parallel: 2, rerunSetup: true, jobs: append(tests(vip), raced(detect)...)},
	}}
}

// startWith moves the jobs of the listed packages to the front. A long job that starts late leaves a core idle at the end of its stage.
func startWith(list string, jobs []job) []job {
	var first, others []job
	for _, j := range jobs {
		if slices.Contains(strings.Fields(list), j.pkg) {
			first = append(first, j)
		} else {
			others = append(others, j)
		}
	}
	return append(first, others...)
}

func withoutIntegrationTests(jobs []job) []job {
	for i := range jobs {
		jobs[i].skip = integrationTests
	}
	return jobs
}

// tests returns a job for each package in the lists, whose entries are separated by white space.
func tests(lists ...string) []job {
	var jobs []job
	for pkg := range strings.FieldsSeq(strings.Join(lists, " ")) {
		jobs = append(jobs, job{pkg: pkg})
	}
	return jobs
}

// raced is tests with the race detector.
func raced(lists ...string) []job {
	jobs := tests(lists...)
	for i := range jobs {
		jobs[i].race = true
	}
	return jobs
}

// targets returns a job for each call of make.
func targets(calls ...string) []job {
	var jobs []job
	for _, arguments := range calls {
		jobs = append(jobs, job{makeArguments: arguments})
	}
	return jobs
}
