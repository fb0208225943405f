package main

import "strings"

// proxyTier has the tests whose results depend on the build of nginx. `make test-proxy` names that proxy in HEADGATE_TEST_PROXY.
// docs/design/0027-nginx-structures.md says which of them covers each write into nginx's memory.
func proxyTier() tier {
	jobs := []job{
		{pkg: "test/integration/proxies"},
		// The ModSecurity module fits only the machine's own nginx, on which `make test` runs that case.
		{pkg: "test/e2e/failures", skip: "TestReasonsOfTheGateway/firewall-denied"},
		{pkg: "test/integration/applications"},
		{pkg: "test/integration/balancing", skip: "AfterEightReloads"},
		{pkg: "test/system/overload", skip: "KeepsItsVIP|SpreadOverWorkers"},
		testsNamed("test/e2e/nginx", `Structures GoldensPassNginxT HTTP2 H2C HTTP3 GRPC HTTPS FastCGI Identities ClientCertificates
			CertificatesBySNI TLSVersions Retr Reconnects Dropped KeptConnections PeerLimit Queue Bod JoinedHeaders RegexHost IdleConnections
			SilentStreams StalledLog Echo`),
		testsNamed("test/e2e/gateway", "HTTP3 BackendTLSPolicy ClientCertificate Retries Deadlines APauseEnds Dropped EarlyHints LongT"),
		testsNamed("test/e2e/policy", "TestCache(_Integration)?$ APIKeysWithPlans SlowDownloads"),
		testsNamed("test/e2e/acceptance", "BasicAuth H2C"),
		testsNamed("test/e2e/protection", "EachClassHasItsOwnSettings"),
		testsNamed("test/integration/stream", "Passthrough"),
		testsNamed("sync/nginx/nginxproc", "QUIC UDPPort"),
	}
	for i := range jobs {
		jobs[i].mustNotSkip = true
	}
	return tier{name: "test-proxy", stages: []stage{{name: "tests that depend on the proxy", parallel: 3, jobs: jobs}}}
}

// testsNamed returns a job for the tests whose names match one of the patterns, which are separated by white space.
func testsNamed(pkg, patterns string) job {
	return job{pkg: pkg, run: strings.Join(strings.Fields(patterns), "|")}
}
