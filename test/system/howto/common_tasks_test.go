package howto

import (
	"headgate/test/kit/apiserver"
	"headgate/test/kit/testcert"
)

// prepareCommonTasks provides what two tasks in common-tasks.md expect the reader to have: the experimental HTTPRoute CRD for
// sticky sessions, and an HTTPS backend with its CA certificate for backend TLS.
func (h *host) prepareCommonTasks() {
	h.cluster.InstallGatewayAPI(h.t, apiserver.Experimental, "httproutes")

	const backendName = "payments.shop.svc"
	authority := testcert.Issue(nil, "Backend CA")
	h.writeFile("backend-ca.crt", string(testcert.CertificatePEM(authority)))
	h.startServer(":8443", whoami("payments"), *testcert.Issue(authority, backendName, backendName))
	h.mustRun(`source "$TESTDATA/functions.sh"; outside_service shop payments 443 8443`)
}
