package main

import (
	"regexp"
	"slices"
	"strings"
)

// A tier is the set of tests that one make target runs, such as `make test-integration`. Its stages run one after the other.
type tier struct {
	name   string
	stages []stage
}

// A stage is a set of jobs that may run at the same time. A job runs one package's tests or one make command. All test binaries of a stage
// are built before its first job starts.
type stage struct {
	name string
	// parallel is the number of jobs that run at a time.
	parallel int
	// essential means that the later stages cannot run if this one fails.
	essential bool
	// rerunSetup allows one rerun of a test whose only failure was a timeout during its setup (needs.SetupTimedOut).
	rerunSetup bool
	jobs       []job
}

// A package's folder determines its tier: test/check, test/e2e, test/integration or test/system. All other packages have unit tests,
// which run in `make test` unless they are listed here. A single test can also move to `make test-integration`, by a name that ends in
// "_Integration". The pattern integrationTests matches those names.
const (
	// kernelUnitTests lists the unit test packages that need root to change the kernel's network state. They run in `make test-system`.
	kernelUnitTests = `vip/drain vip/conntracksync vip/nat vip/addr vip/arp vip/ndp vip/heartbeat vip/firewall
		sync/backend/hostnet sync/backend/nodeprobe sync/backend/noderoutes test/kit/netns test/kit/viplab`
	// kitWithServers lists the test helper packages that start an API server or a CA. They run in `make test-integration`.
	kitWithServers = "test/kit/apiserver test/kit/pebble"
)

// conformance is the package that runs the official conformance suite of Gateway API.
const conformance = "test/integration/conformance"

// computeOnlyPackages matches the packages whose unit tests only compute, and so gain nothing from the race detector.
var computeOnlyPackages = regexp.MustCompile(`^(gateway/.*|migrate/.*|cmd/headgate/(cli|reference|text.*)|ops/diff|config.*|` +
	`internal/(shell|sorted|spelling|textfile|units)|` +
	`vip/(election|speaker)|bench/(churn|cpu|figure|planning|propagation|report)|lua|web)$`)

// tooSlowForRaceDetector matches the unit tests that simulate hours or try many random inputs. The race detector would make them ten
// times slower, and the other tests of their packages cover the same goroutines. They run only in `make test`.
const tooSlowForRaceDetector = `^Test(AServedCertificateNeverGetsWorse|ALastingProblemStaysVisible|ManyLastingProblemsAreNoStorm|` +
	`WhatIsSalvaged|BadProfilesKeepComing|AChangedEndpointAllocatesNoMoreInALargerSite)$`

// largestSiteTest matches the test that loads about 20,000 objects at once. It runs in a quieter stage, because it would get too
// little CPU time and time out next to several API servers.
const largestSiteTest = `^TestHostileAnnotations$`

// allowedSkips matches the messages with which a test may skip itself in CI. Each of them means that another make target runs the test.
// For example, `make test-proxy` runs the tests that skip with "has no HTTP/3".
var allowedSkips = regexp.MustCompile(`make test-(matrix|kernel|cache-suite)|has no HTTP/3`)

// plan assigns the packages of the source tree to tiers.
func plan(packages testPackages) []tier {
	return []tier{
		checkTier("check", packages, makeJobs("unit", "lua-test")),
		checkTier("check-tree", packages, nil),
		basicTier(packages),
		integrationTier(packages),
		systemTier(packages),
		proxyTier(),
		extendedTier(),
	}
}

// checkTier returns a tier of cheap checks that start no server, together with the jobs in unitTests. `make check` includes the unit
// tests. `make check-tree` leaves them out. It is for CI, which runs them in `make test` anyway.
func checkTier(name string, packages testPackages, unitTests []job) tier {
	linters := makeJobs("go-lint", "web-lint", "lua-lint", "shell-lint")
	checks := withoutIntegrationTests(testJobs(packages.below("test/check")...))
	return tier{name: name, stages: []stage{
		// This check runs first and alone, because it rewrites files that the other jobs read.
		{name: "generated files", parallel: 1, jobs: makeJobs("generate-check")},
		{name: "linters, architecture and docs", parallel: 3, jobs: slices.Concat(unitTests, linters, checks)},
	}}
}

// basicTier returns the tier of `make test`.
func basicTier(packages testPackages) tier {
	// packages.below(folder, exceptions...) returns the packages in the folder, without the exceptions. Here, and in testJobs and raceJobs,
	// one string may list several packages, separated by white space.
	helperPackages := append(packages.below("test/kit", kernelUnitTests, kitWithServers), "test/tiers")
	allPackages := slices.Concat(packages.below("test/e2e"), helperPackages, packages.unitTestPackages())
	jobs := withoutIntegrationTests(testJobs(allPackages...))
	return tier{name: "test", stages: []stage{
		{name: "unit tests, and the binary with nginx", parallel: 4, jobs: append(makeJobs("lua-test"), jobs...)},
	}}
}

func integrationTier(packages testPackages) tier {
	const (
		hostile = "test/integration/hostile"
		// racedSuites run with the race detector. The other suites start a prebuilt headgate binary, in which it could find nothing.
		racedSuites = "test/integration/cluster test/integration/cli/endtoend"
		// longSuites take the longest, so they start first.
		longSuites = "test/e2e/protection test/integration/hostile test/integration/dashboard test/integration/migration"
	)
	// Take all of test/integration, except the suites that get special jobs below. A job's fields skip and run are go test's -skip and -run.
	suites := testJobs(packages.below("test/integration", conformance, hostile, racedSuites)...)
	suites = append(suites, job{pkg: hostile, skip: largestSiteTest})
	// Add the tests whose names end in "_Integration", from the packages of the other tiers.
	for _, pkg := range packages.withIntegrationTests {
		suites = append(suites, job{pkg: pkg, run: integrationTests})
	}
	parallelJobs := slices.Concat(raceJobs(racedSuites), moveToFront(longSuites, suites), testJobs(kitWithServers), unitRaceJobs(packages))
	return tier{name: "test-integration", stages: []stage{
		{name: "build", parallel: 1, essential: true, jobs: makeJobs("build testcluster testcollector testprovider testconformance")},
		{
			name: "dependencies, and the largest site", parallel: 2,
			jobs: append([]job{{pkg: hostile, run: largestSiteTest}}, makeJobs("vulncheck", "tidy-check", "programs-lint")...),
		},
		{name: "API server, browser and race detector", parallel: 4, jobs: withoutExtendedTests(parallelJobs)},
		// The conformance suite has timeouts that may not be raised, so it gets the machine to itself. Without flags, it runs a selection of
		// tests that covers every profile.
		{name: "Gateway API conformance", parallel: 1, jobs: testJobs(conformance)},
	}}
}

// unitRaceJobs runs the unit tests that use goroutines once more, now with the race detector.
func unitRaceJobs(packages testPackages) []job {
	withGoroutines := slices.DeleteFunc(packages.unitTestPackages(), computeOnlyPackages.MatchString)
	jobs := raceJobs(withGoroutines...)
	for i := range jobs {
		jobs[i].skip = integrationTests + "|" + tooSlowForRaceDetector
	}
	// computeOnlyPackages excludes these two packages, but each has a test that does use goroutines.
	return append(jobs,
		job{pkg: "gateway/compose", race: true, run: "^TestManySecretsAtOnceEqualOneByOne$"},
		job{pkg: "vip/speaker", race: true, run: "^TestRun$"})
}

func systemTier(packages testPackages) tier {
	const (
		boot  = "test/system/boot"
		howto = "test/system/howto"
		// The next three suites get their own stage. They use the real heartbeat intervals, so a busy machine would cause spurious failovers.
		vip       = "test/system/vip"
		heartbeat = "test/system/heartbeat"
		demo      = "test/system/demo"
	)
	const longSuites = "test/system/cni test/system/ansible"
	remainingPackages := packages.below("test/system", boot, howto, vip, heartbeat, demo) // leaves out the suites that have their own stages
	suites := moveToFront(longSuites, testJobs(remainingPackages...))
	severalHosts := slices.Concat(suites, raceJobs(kernelUnitTests))
	return tier{name: "test-system", stages: []stage{
		{name: "build", parallel: 1, essential: true, jobs: makeJobs("build testcluster testflannel testprovider")},
		// These tests boot hosts with systemd, and must run alone. The kernel shares the CPU equally between cgroups, and each systemd unit of
		// such a host has its own cgroup. Each unit would get as much CPU as all other tests together, and those tests would time out.
		{name: "booted hosts", parallel: 1, rerunSetup: true, jobs: withoutExtendedTests(testJobs(boot))},
		// Each of these suites runs several labs at a time, so two suites already keep two cores busy. A third only brings timeouts closer.
		{name: "several hosts", parallel: 2, rerunSetup: true, jobs: withoutExtendedTests(severalHosts)},
		// This package runs alone, because it already starts several edge hosts and API servers at a time.
		{name: "how-to guides", parallel: 1, rerunSetup: true, jobs: testJobs(howto)},
		{name: "failover", parallel: 2, rerunSetup: true, jobs: append(testJobs(vip, demo), raceJobs(heartbeat)...)},
	}}
}

// moveToFront moves the jobs of the listed packages to the front. A long job that starts late leaves a core idle at the end of its stage.
func moveToFront(packageList string, jobs []job) []job {
	var first, others []job
	for _, j := range jobs {
		if slices.Contains(strings.Fields(packageList), j.pkg) {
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

// testJobs returns a job for each package in the lists, whose entries are separated by white space.
func testJobs(lists ...string) []job {
	var jobs []job
	for pkg := range strings.FieldsSeq(strings.Join(lists, " ")) {
		jobs = append(jobs, job{pkg: pkg})
	}
	return jobs
}

// raceJobs is like testJobs, but enables the race detector.
func raceJobs(lists ...string) []job {
	jobs := testJobs(lists...)
	for i := range jobs {
		jobs[i].race = true
	}
	return jobs
}

// makeJobs returns one job per argument. Each argument is a command line for make, such as "build testcluster".
func makeJobs(calls ...string) []job {
	var jobs []job
	for _, arguments := range calls {
		jobs = append(jobs, job{makeArguments: arguments})
	}
	return jobs
}
