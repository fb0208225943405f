package main

import (
	"slices"

	"headgate/test/kit/samples"
)

// fullPieces returns all tests that CI leaves out. Split a piece when it takes much longer than ten minutes on two cores.
func fullPieces(packages testPackages) []piece {
	withKubernetes := packages.where(func(p testPackage) bool { return p.usesKubernetes })
	return []piece{
		{name: "race", stages: []stage{{name: "race detector", parallel: 4, jobs: racedUnitJobs(withKubernetes)}}},
		clusterPiece(),
		commandsPiece(),
		accessPiece(packages),
		conformancePiece("all"),
		proxyPiece(),
		loadPiece(),
		vipPiece(),
		{name: "group", stages: []stage{
			buildStage("testcluster"),
			labStage("several hosts", 2, testJobs("test/system/acme test/system/group test/system/peering test/system/chaos test/kit/pebble")...),
			labStage("random faults", 1, testJobs("test/system/chaos/episodes")...),
		}},
		{name: "network", stages: []stage{
			buildStage("testcluster testflannel"),
			labStage("cluster networks", 2, testJobs("test/system/cni test/system/doctor test/system/nodes")...),
			// This suite measures times, and its links run in user space, so a busier stage would distort them.
			labStage("rented servers", 1, job{pkg: "test/system/rented"}),
		}},
		hostsPiece(),
		{name: "ansible", stages: []stage{labStage("Ansible", 1, job{pkg: "test/system/ansible"})}},
		manualPiece(),
		{name: "dependencies", stages: []stage{{name: "dependencies", parallel: 2, jobs: makeJobs("vulncheck", "programs-lint")}}},
		{name: "builds", stages: []stage{{name: "ways to build", parallel: 1, jobs: testJobs("test/integration/builds")}}},
	}
}

func clusterPiece() piece {
	jobs := append(raced(job{pkg: "test/integration/cluster"}), job{pkg: "test/kit/apiserver"})
	return piece{name: "cluster", stages: []stage{
		buildStage("testcluster"),
		{name: "API server", parallel: 2, jobs: jobs},
	}}
}

func commandsPiece() piece {
	// The suites without the race detector start a prebuilt binary, in which it could find nothing.
	jobs := slices.Concat(
		raced(job{pkg: "test/integration/cli/endtoend"}),
		testJobs("test/integration/cli test/integration/cli/terminal test/integration/api test/integration/explain test/integration/bundle"))
	return piece{name: "commands", stages: []stage{
		buildStage("testcluster"),
		{name: "commands and the API", parallel: 2, jobs: jobs},
	}}
}

func accessPiece(packages testPackages) piece {
	// This test loads 20,000 objects at once, and would time out beside several API servers.
	const hostile, largestSite = "test/integration/hostile", "TestHostileAnnotations"
	alone := only(hostile, largestSite)
	alone.label = "largest site"
	return piece{name: "access", stages: []stage{
		buildStage("testcluster testcollector testprovider"),
		{name: "slow scenarios of one host", parallel: 3, jobs: append([]job{except(hostile, largestSite)}, packages.integrationJobs()...)},
		labStage("login, and the largest site", 2, job{pkg: "test/system/login"}, alone),
	}}
}

func loadPiece() piece {
	suites := testJobs(`test/system/overload test/integration/applications test/integration/proxies test/integration/stream
		test/integration/instructions`)
	return piece{name: "load", stages: []stage{
		{name: "the machine's nginx under load", parallel: 3, jobs: append([]job{except(balancing, manyWorkersTest)}, suites...)},
		{name: "300 workers", parallel: 1, jobs: []job{{pkg: balancing, only: []string{manyWorkersTest}, label: "300 workers"}}},
	}}
}

func vipPiece() piece {
	return piece{name: "vip", stages: []stage{
		buildStage("bin/headgate-" + string(samples.Previous)),
		labStage("routers and the kernel", 2,
			slices.Concat(testJobs("test/system/bgp test/system/dsr test/system/rehash test/system/absence"),
				raced(testJobs(kernelUnitTests)...))...),
		// These suites use the real heartbeat intervals, so a busier stage would cause spurious failovers.
		labStage("failover", 2, append(testJobs("test/system/vip test/system/demo"), raced(job{pkg: "test/system/heartbeat"})...)...),
	}}
}

func hostsPiece() piece {
	// On a kernel without bonds, this test runs under qemu, and needs most of a job's time limit.
	const boot, bondTest = "test/system/boot", "TestAPairOnABondWithAVLAN"
	bond := only(boot, bondTest)
	bond.label = "bond"
	return piece{name: "hosts", stages: []stage{
		buildStage("testcluster"), bootStage(except(boot, bootProofs+" "+bondTest)), labStage("a bond with a VLAN", 1, bond),
	}}
}

func manualPiece() piece {
	return piece{name: "manual", stages: []stage{
		buildStage("testcluster testprovider"),
		{name: "migration, browser and monitoring", parallel: 3, jobs: testJobs(
			"test/integration/migration test/integration/dashboard test/integration/monitoring test/integration/manual")},
		labStage("how-to guides", 1, job{pkg: "test/system/howto"}),
	}}
}
