package main

import "strings"

// proxyTier selects the tests whose results depend on the version and build of nginx. `make test-proxy` runs them with the nginx
// binary in HEADGATE_TEST_PROXY. headgate's Lua code writes to some of nginx's internal structures, and
// docs/design/nginx-structures.md lists the test that covers each write.
//
// A tier is the set of tests that one make target runs. A job runs one package. Its fields run and skip are the patterns for -run and -skip
// of `go test`, and may match any part of a test's name.
func proxyTier() tier {
	jobs := []job{
		{pkg: "test/integration/proxies"},
		// The installed ModSecurity module works only with the machine's own nginx, so only `make test` runs that case.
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
		jobs[i].mustNotSkip = true // in CI, a test that skips itself counts as a failure
	}
	return tier{name: "test-proxy", stages: []stage{{name: "tests that depend on the proxy", parallel: 3, jobs: jobs}}}
}

// testsNamed returns a job for the tests whose names match one of the patterns, which are separated by white space.
// A pattern may be part of a word: "Retr" matches both "Retry" and "Retries".
func testsNamed(pkg, patterns string) job {
	return job{pkg: pkg, run: strings.Join(strings.Fields(patterns), "|")}
}
