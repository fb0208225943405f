package main

// The gate upgrades a pair by hand and with Ansible, and inspects the package.
const bootProofs = `TestUpgradeOfAPair TestAnsibleSetsUpAndUpgradesTwoHosts
	TestVersionIsHigherThanAllReleases TestConffilesNeverChange TestMaintainerScriptsAreShort TestPackageContainsRequiredFiles`

// proofs returns what CI runs last: one scenario with each real counterpart. CI must stay within 30 minutes with warm caches,
// so a test joins this list only if another leaves it.
func proofs(packages testPackages) []piece {
	withoutKubernetes := packages.where(func(p testPackage) bool { return !p.usesKubernetes })
	return []piece{
		{name: "race", stages: []stage{{name: "race detector", parallel: 4, jobs: racedUnitJobs(withoutKubernetes)}}},
		{name: "api-server", stages: []stage{
			buildStage("testcluster"),
			{name: "API server", parallel: 2, jobs: []job{
				only("test/integration/cli/endtoend", "TestFromARealClusterToAServedRequest"),
				only("test/integration/cluster", "TestLeastPrivilege"),
			}},
		}},
		conformancePiece("quick"),
		{name: "proxy", stages: []stage{{name: "Debian 13's nginx", parallel: 3, jobs: withOtherProxy(
			job{pkg: "test/integration/proxies"},
			only("test/e2e/nginx", nginxBuildTests),
			only("test/e2e/gateway", "TestGatewayOverHTTP3"),
			only("sync/nginx/nginxproc", quicListenerTests),
		)}}},
		{name: "browser", stages: []stage{
			{name: "Chromium", parallel: 1, jobs: []job{only("test/integration/dashboard", "TestFirstVisitInChromium")}},
		}},
		{name: "package", stages: []stage{buildStage("testcluster"), bootStage(only("test/system/boot", bootProofs))}},
		{name: "failover", stages: []stage{labStage("failover", 1, only("test/system/vip",
			"TestVIP/planned_moves TestVIP/speaker_killed TestVIP/link_down TestVIP/proxy_dies_and_hangs TestVIP/services:_failover"))}},
	}
}

// conformancePiece gives the suite of Gateway API the machine to itself, because its timeouts may not be raised.
func conformancePiece(tests string) piece {
	suite := job{pkg: "test/integration/conformance", flags: []string{"-tests=" + tests}}
	return piece{name: "conformance", stages: []stage{
		buildStage("testcluster testconformance"),
		{name: "Gateway API conformance", parallel: 1, jobs: []job{suite}},
	}}
}

// bootStage runs tests with booted hosts alone. The kernel shares the CPU equally between cgroups, so each systemd unit of such a host
// would get as much as all other tests together.
func bootStage(boot job) stage { return labStage("booted hosts", 1, boot) }
