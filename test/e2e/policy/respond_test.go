package policy_test

import (
	"testing"

	"headgate/test/kit/httpclient"
)

// A policy's block "respond" returns a fixed response, even on a rule without a backend. The body is sent literally, without expanding
// variables, and access control such as an IP allow-list still runs first.
func TestFixedResponseNeedsNoBackendAndRunsAfterAccessControl(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	// onlyOffice adds an allow-list that admits only the client IP officeAddress.
	s.applyPolicy("teapot", `respond: {status: 418, body: '{"tea": "$host"}', contentType: application/json}, `+onlyOffice)
	s.applyPolicy("empty", "respond: {status: 204}")
	s.applyGateway("")                        // a Gateway for s.routeHost, without policies
	s.applyHTTPRoute("fixed", "teapot", "{}") // name, policy and an empty rule
	s.applyIngress("fixed", "/", "empty")     // name, path and policy

	s.awaitResponse(get("/"), "204") // a URL without a host goes to the Ingress
	teapot := httpclient.Request{URL: "http://" + s.routeHost, From: officeAddress}
	if got := s.awaitResponse(teapot, "418"); got.Body != `{"tea": "$host"}` || got.Header.Get("Content-Type") != "application/json" {
		t.Errorf("got %q with %v", got.Body, got.Header)
	}
	s.expectResponse(get(teapot.URL), "403") // this client is not on the allow-list
}
