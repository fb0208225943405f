package main

import "strings"

// extendedTests lists the scenarios that cost too much time for CI. `make test-extended` runs them, and the other tiers skip them.
// A listed test no longer guards each merge. So choose among the slowest tests, and say in the comment what CI still checks.
func extendedTests() []extendedSuite {
	return []extendedSuite{
		// CI runs four other seeds, in TestProtectedPathsStayProtected and TestProtectionWithAPIServer_Integration.
		{pkg: "test/e2e/protection", tests: "TestProtectionWithMoreSeeds_Integration"},
		// TestBalancing runs the same scenarios with up to 64 workers, so CI never uses a counter slot beyond 256. This test keeps 300
		// workers alive, which disturbs all tests beside it.
		{pkg: "test/integration/balancing", tests: "TestLimitsHoldAfterEightReloads"},
		// CI has TestLeastPrivilege for the roles, TestGatewayAPI for kinds that come and go, and TestSeveralClusters in test/e2e/policy.
		{pkg: "test/integration/cluster", race: true, tests: `TestEachRuleIsNeeded TestOptionalKindsComeAndGo
			TestHomeChangesAfterARestartWhileTheOldOneIsDead`},
		// CI builds, installs and upgrades the package, and sync/nginx/nginxproc tests ports that another program holds. CI does not check
		// that the build is reproducible, that lintian accepts the package, or that the installation leaves a running nginx alone.
		{pkg: "test/system/boot", tests: "TestThePackageIsReproducible TestLintianFindsNoError TestNginxAlreadyRunning"},
		// test/system/howto follows the guide replace-a-cluster.md, without load.
		{pkg: "test/system/cni", tests: "TestReplaceACluster"},
		// CI has TestRoleWritesValidConfig, and TestAnsibleSetsUpAndUpgradesTwoHosts in test/system/boot.
		{pkg: "test/system/ansible", tests: "TestConfigChangeRestartsOnlyAffectedUnits"},
	}
}

// An extendedSuite names the extended tests of one package.
type extendedSuite struct {
	pkg   string
	tests string // whole names of top-level tests, separated by white space
	race  bool   // with the race detector
}

// pattern returns the value for -run or -skip of `go test` that matches exactly these tests.
func (s extendedSuite) pattern() string {
	return "^(" + strings.Join(strings.Fields(s.tests), "|") + ")$"
}

// extendedTier runs the extendedTests and the whole conformance suite of Gateway API. Each package gets the machine to itself.
func extendedTier() tier {
	jobs := []job{{pkg: conformance, flags: []string{"-tests=all"}}}
	for _, suite := range extendedTests() {
		jobs = append(jobs, job{pkg: suite.pkg, run: suite.pattern(), race: suite.race})
	}
	return tier{name: "test-extended", stages: []stage{
		{name: "build", parallel: 1, essential: true, jobs: makeJobs("build testcluster testflannel testprovider testconformance")},
		{name: "the longest scenarios", parallel: 1, rerunSetup: true, jobs: jobs},
	}}
}

// withoutExtendedTests makes the jobs skip the extendedTests of their packages. Those jobs must not already skip other tests.
func withoutExtendedTests(jobs []job) []job {
	for _, suite := range extendedTests() {
		for i := range jobs {
			if jobs[i].pkg == suite.pkg {
				jobs[i].skip = suite.pattern()
			}
		}
	}
	return jobs
}
