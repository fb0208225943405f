package policy_test

import (
	"testing"

	"headgate/test/kit/httpclient"
)

// A policy's block "respond" returns a fixed response, even on a rule without a backend. The body is sent literally, without expanding
// variables, and access control such as an IP allow-list still runs first.
func TestAFixedAnswerNeedsNoBackendAndFollowsTheChecks(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.policy("teapot", `respond: {status: 418, body: '{"tea": "$host"}', contentType: application/json}, `+onlyOffice)
	s.policy("empty", "respond: {status: 204}")
	s.gateway("")
	s.route("fixed", "teapot", "{}") // name, policy and an empty rule
	s.ingress("fixed", "/", "empty") // name, path and policy

	s.await(get("/"), "204")
	teapot := httpclient.Request{URL: "http://" + s.routeHost, From: officeAddress}
	if got := s.await(teapot, "418"); got.Body != `{"tea": "$host"}` || got.Header.Get("Content-Type") != "application/json" {
		t.Errorf("got %q with %v", got.Body, got.Header)
	}
	s.expect(get(teapot.URL), "403") // this client is not on the allow-list
}
