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

// These lists give each package its tier. Within a list, the slowest packages come first, so that no core idles at the end.
// A package outside test/ needs no entry: it is a unit package of the first tier.
const (
	// First tier: one host, no root.
	checksOfTheTree = "test/check/arch test/check/docs"
	withNginx       = `test/e2e/protection test/e2e/nginx test/e2e/acceptance test/e2e/gateway test/check/golden test/e2e/policy test/e2e/replay test/e2e/upgrade
		test/e2e/quickstart`
	testSupport = "test/tiers test/kit/product test/kit/script test/kit/seed test/kit/goldenconf"

	// Second tier. The race detector is only of use where the product runs inside the test, or is built by it.
	integrationRaced = "test/integration/cluster test/integration/cli test/integration/cli/endtoend"
	integration      = `test/integration/hostile test/integration/balancing test/integration/dashboard test/integration/migration test/integration/api test/integration/monitoring test/integration/stream test/integration/explain
		test/integration/bundle test/integration/cli/terminal test/kit/apiserver test/integration/instructions test/kit/pebble`

	// Third tier.
	severalHosts = `test/system/cni test/system/chaos test/system/acme test/system/doctor test/system/login test/system/group test/system/rehash test/system/direct test/system/peering test/system/bgp
		test/system/overload`
	kernelUnits = `vip/flows vip/flowsync vip/nat vip/addr vip/arp vip/ndp vip/detect vip/firewall
		sync/backend/hostnet sync/backend/nodeprobe sync/backend/noderoutes test/kit/netns test/kit/viplab`
)

// movedToIntegration returns the tests of first-tier packages that are too slow for it, or need more than it installs.
func movedToIntegration() map[string]string {
	return map[string]string{
		"test/e2e/acceptance": "^TestTracing$",
		"test/e2e/policy":     "^TestCacheInFrontOfARegistry$",
		"test/e2e/protection": "^Test(ProtectionWith(APIServer|MoreSeeds)|EachClassHasItsOwnSettings|AdoptionWithAPIServer)$",
		"test/e2e/nginx":      "^Test(PacketLoss|ScrapeOfManyHosts|MoreCertificatesThanAreHeld)$",
	}
}

// withoutGoroutines matches the unit packages that only compute, and so gain nothing from the race detector.
var withoutGoroutines = regexp.MustCompile(`^(gateway/.*|migrate/.*|cmd/headgate/(reference|text)|sync/(answers/difference|config.*)|` +
	`vip/(election|speaker)|bench/(churn|cpu|figure|planning|propagation|report)|lua|web)$`)

// allowedSkips matches the only reasons for which CI may skip a test: another make target runs it, or Debian 12's nginx cannot.
var allowedSkips = regexp.MustCompile(`make test-(matrix|kernel|cache-suite)|has no HTTP/3`)

// plan returns the tiers for a tree in which these packages have tests.
func plan(packages []string) []tier {
	units := slices.DeleteFunc(slices.Clone(packages), func(name string) bool {
		return strings.HasPrefix(name, "test/") || slices.Contains(strings.Fields(kernelUnits), name)
	})
	return []tier{basicTier(units), integrationTier(units), systemTier()}
}

func basicTier(units []string) tier {
	jobs := tests(append([]string{withNginx, testSupport}, units...)...)
	for i := range jobs {
		jobs[i].skip = movedToIntegration()[jobs[i].pkg]
	}
	return tier{name: "test", stages: []stage{
		{name: "build", parallel: 1, essential: true, jobs: targets("build")},
		{name: "architecture, docs and Lua specs", parallel: 2, jobs: append(targets("lua-test"), tests(checksOfTheTree)...)},
		{name: "unit tests, and the binary with nginx", parallel: 3, jobs: jobs},
	}}
}

func integrationTier(units []string) tier {
	var moved []job
	for _, j := range tests(append([]string{withNginx}, units...)...) {
		if j.run = movedToIntegration()[j.pkg]; j.run != "" {
			moved = append(moved, j)
		}
	}
	concurrentUnits := append(raced(slices.DeleteFunc(slices.Clone(units), withoutGoroutines.MatchString)...),
		job{pkg: "gateway/compose", race: true, run: "^TestManySecretsAtOnceEqualOneByOne$"},
		job{pkg: "vip/speaker", race: true, run: "^TestRun$"})
	return tier{name: "test-integration", stages: []stage{
		{name: "build", parallel: 1, essential: true, jobs: targets("build testcluster testcollector testprovider testconformance")},
		// This check rewrites files that the other jobs read.
		{name: "generated files", parallel: 1, jobs: targets("generate-check")},
		{name: "linters", parallel: 2, jobs: targets("go-lint", "vulncheck", "web-lint", "lua-lint", "shell-lint", "tidy-check")},
		{
			name: "API server, browser and race detector", parallel: 3,
			jobs: slices.Concat(raced(integrationRaced), tests(integration), moved, concurrentUnits),
		},
		// The suite has timeouts that may not be raised, so it gets the machine to itself.
		{name: "Gateway API conformance", parallel: 1, jobs: []job{{pkg: "test/integration/conformance", flags: []string{"-tests=all"}}}},
	}}
}

func systemTier() tier {
	// Each emulated machine keeps one core busy. Its clock counts instructions, so that load cannot make its tests late.
	emulated := targets("test-kernel PACKAGES=^test/", "test-kernel PACKAGES=^vip/", "test-kernel PACKAGES=^sync/")
	return tier{name: "test-system", stages: []stage{
		{name: "build", parallel: 1, essential: true, jobs: targets("build testcluster testflannel testprovider")},
		// Each unit of a booted host gets as much CPU time as this whole run, so any test beside them would time out.
		{name: "booted hosts", parallel: 1, rerunSetup: true, jobs: tests("test/system/boot")},
		{name: "several hosts", parallel: 2, rerunSetup: true, jobs: append(tests("test/system/ansible", severalHosts), raced(kernelUnits)...)},
		// This package runs several edge hosts and API servers at a time by itself.
		{name: "how-to guides", parallel: 1, rerunSetup: true, jobs: tests("test/system/howto")},
		{name: "failover", parallel: 2, rerunSetup: true, jobs: append(tests("test/system/vip"), raced("test/system/detect")...)},
		{name: "Debian's kernel in qemu", parallel: 2, jobs: emulated},
	}}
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
