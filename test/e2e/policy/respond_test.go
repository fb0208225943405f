package policy_test

import "testing"

func TestAFixedAnswerNeedsNoBackendAndFollowsTheChecks(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.policy("teapot", `respond: {status: 418, body: '{"tea": "$host"}', contentType: application/json}, `+onlyOffice)
	s.policy("empty", "respond: {status: 204}")
	s.gateway("")
	s.route("fixed", "teapot", "{}")
	s.ingress("fixed", "/", "empty")

	s.await(get("/"), "204")
	teapot := request{url: "http://" + s.routeHost, from: officeAddress}
	if got := s.await(teapot, "418"); got.body != `{"tea": "$host"}` || got.header.Get("Content-Type") != "application/json" {
		t.Errorf("got %q with %v", got.body, got.header)
	}
	s.expect(get(teapot.url), "403")
}
