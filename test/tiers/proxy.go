package main

const (
	// nginxBuildTests are the tests of test/e2e/nginx that depend most on the release of nginx.
	nginxBuildTests = `TestOtherStructuresTurnFeaturesOff TestGoldensPassNginxT
		TestHTTP3 TestHTTP3BehindProxies TestHTTP3AfterReload TestHTTP3IsOmittedIfUnsupported TestClientCertificatesOverHTTP3`
	quicListenerTests = "TestQUICListenerIsASeparateUDPAddress TestQUICListenersAreInherited TestUDPPortIsTaken"

	balancing = "test/integration/balancing"
	// manyWorkersTest keeps 300 workers alive, which disturbs all tests beside it.
	manyWorkersTest = "TestLimitsHoldAfterEightReloads"
)

// proxyPiece returns the tests whose results depend on the release and the build of nginx. They include a test for each write into
// nginx's own structures.
func proxyPiece() piece {
	jobs := withOtherProxy(
		job{pkg: "test/integration/proxies"},
		// The installed ModSecurity module works only with the machine's own nginx.
		except("test/e2e/failures", `TestABodyOverTheLimitOfTheFirewall
			TestReasonsOfTheGateway/firewall-denied TestReasonsOfTheGateway/firewall-json
			TestReasonsOfTheGateway/firewall-chunk TestReasonsOfTheGateway/firewall-limit`),
		job{pkg: "test/integration/applications"},
		job{pkg: "test/e2e/intermediary"},
		job{pkg: "test/e2e/longrequests"},
		except(balancing, manyWorkersTest),
		except("test/system/overload", "TestFullHostKeepsItsVIP TestConnectionsSpreadOverWorkers"),
		only("test/e2e/nginx", nginxBuildTests+`
			TestHTTP2WithoutTLS TestTheFirstResponseOverH2CEndsOnce TestGRPC TestFastCGI
			TestHTTPSBackends TestHSTSOnEveryHTTPSResponse TestIdentitiesShareNoConnection TestCertificatesBySNI TestTLSVersions
			TestRetries TestRetryConditions TestRetriesAndDraining TestRetryBudget TestRetryTotal TestRetryAfterPeerClosesKeepAliveConnection
			TestReconnectsDoNotCountAsRetries TestReconnectsAreBounded TestSessionStaysAfterADroppedConnection TestManyDroppedConnections
			TestKeptConnectionsEndBeforeAReload TestPeerLimit TestPeerLimitUnderLoad TestQueue TestQueueOutlivesAWorker
			TestBodyLimits TestBodiesOnDiskAreBounded TestABodyOfUnknownLengthIsBounded TestGrowingBodiesAreCounted
			TestStreamedBodiesOutlastClientBodyTimeout TestClientsCannotInjectHeaders TestRegexHost TestWorkersReportTheirIdleConnections
			TestAStalledLogBlocksNoRequest TestLinesThatAFullDiskLosesAreCounted_Integration TestWorkerEchoesOnlyWhileItCanServe
			TestHTTP2ResponsesEndWithTheirLastData TestHTTP3ResponsesAreWholeOrCut TestBothFamiliesShareAServerBlock
			TestALongResponseTakesNoMemory_Integration TestWorkersReturnTheMemoryOfABurst_Integration`),
		only("test/e2e/gateway", `TestGatewayOverHTTP3 TestBackendTLSPolicy TestClientCertificateOfEachGateway TestClientCertificatesPerPort
			TestRetries TestDeadlines TestAPauseEndsWhenItsClientLeaves TestSessionPersistsAfterADroppedConnection
			TestLargeResponseHeadersAndEarlyHints TestLongTextsAreMatchedWhole TestLongTargetsAreSentAndRedirectedWhole`),
		only("test/e2e/policy", "TestCache TestAPIKeysWithPlans TestSlowDownloadsStayWithinTheBodySpace"),
		only("test/e2e/acceptance", `TestBasicAuth TestListenerWithH2CAcceptsBothProtocols TestATeamFindsItsRequestsAndWhyTheyFailed
			TestTheShareOfAnOddPod TestIdleWebSocketsDoNotFloodANewPod`),
		only("test/e2e/protection", "TestEachClassHasItsOwnSettings_Integration"),
		only("test/integration/stream", "TestPassthrough"),
		only("sync/nginx/nginxproc", quicListenerTests),
	)
	return piece{name: "proxy", stages: []stage{{name: "tests that depend on the proxy", parallel: 3, jobs: jobs}}}
}
