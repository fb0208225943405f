package policy_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// startSiteWithAccessLog starts a daemon with the given access log settings, and one protected Ingress. The user ann may do anything, and
// authenticates with withAPIKey("app"). The user "bob b" has a password, and may only GET. The space in that name tests the log's escaping.
func startSiteWithAccessLog(t *testing.T, format string) (s *site, accessLog string) {
	t.Helper()
	d := newDaemon(t, "")
	accessLog = filepath.Join(d.Dir, "access.log")
	d.Configure(fmt.Sprintf("accessLog: {path: %q, %s}", accessLog, format))
	s = d.addSite(t)
	s.applySecret("staff", "auth", "bob b:{PLAIN}other")
	s.applySecret("keys", "ann", apiKeyOf("app"), "robot", apiKeyOf("robot"))
	s.applyPolicy("login", `clients: {deny: [127.0.0.9]}, authenticate: [{apiKey: {secret: keys}}, {basic: {secret: staff}}],
		allow: [{claims: {sub: [ann]}}, {claims: {sub: [bob b]}, methods: [GET]}, {claims: {groups: [admins]}}]`)
	s.applyIngress("web", "/", "login")
	s.Start()
	s.awaitResponse(get("/", withAPIKey("app")), "web")
	return s, accessLog
}

// awaitLogLine returns the first complete line of the access log that contains path.
func awaitLogLine(t *testing.T, accessLog, path string) (found string) {
	t.Helper()
	product.Eventually(t, func() error {
		for line := range strings.Lines(product.Read(t, accessLog)) {
			if strings.Contains(line, path) && strings.HasSuffix(line, "\n") {
				found = line
				return nil
			}
		}
		return fmt.Errorf("the access log has no line with %s", path)
	})
	return found
}

// The JSON access log must name the authenticated user, and say which policy rejected a request and why.
func TestAccessLogRecordsUserAndRefusalReason(t *testing.T) {
	t.Parallel()
	s, accessLog := startSiteWithAccessLog(t, "format: json")
	policy := s.namespace + "/login"
	bob := withPassword("bob b:other")
	cases := []struct {
		httpclient.Request
		want          string
		user, refusal string
	}{
		{Request: get("/by-key", withAPIKey("app")), want: "web", user: "ann"},
		{Request: get("/by-password", bob), want: "web", user: "bob%20b"},
		{Request: get("/anonymous"), want: "401", refusal: "authenticate: the client needs an API key or a password"},
		{Request: get("/wrong-key", withAPIKey("nobody")), want: "401", refusal: "authenticate: an API key was rejected"},
		{Request: httpclient.Request{URL: "/banned", From: "127.0.0.9"}, want: "403", refusal: "clients: the client IP is not admitted"},
		{
			Request: httpclient.Request{Method: http.MethodDelete, URL: "/writes", Header: []string{bob}}, want: "403", user: "bob%20b",
			refusal: "allow: rule 1: the claim sub has no listed value; rule 2: the method is not listed; rule 3: the claim groups is missing",
		},
	}
	for _, c := range cases {
		s.expectResponse(c.Request, c.want)
	}
	for _, c := range cases {
		var got struct{ RemoteUser, Refusal string }
		product.Must(t, json.Unmarshal([]byte(awaitLogLine(t, accessLog, c.URL)), &got))
		if c.refusal != "" {
			c.refusal = "EdgePolicy " + policy + ": " + c.refusal
		}
		if got.RemoteUser != c.user || got.Refusal != c.refusal {
			t.Errorf("%s: the log has %+v, want the user %q and the refusal %q", c.URL, got, c.user, c.refusal)
		}
	}
	// The metrics count each refusal by its reason, and by the policy's block that has refused (the label "check").
	for reason, check := range map[string]string{"no-credentials": "authenticate", "invalid-credentials": "authenticate", "denied": "allow"} {
		s.awaitMetric(fmt.Sprintf("headgate_proxy_policy_refusals_total{check=%q,policy=%q,reason=%q} 1", check, policy, reason))
	}
	// The error log must explain the refusal too.
	product.AwaitText(t, "user bob%20b is refused by EdgePolicy "+policy+": allow: rule 1: the claim sub has no listed value",
		func() string { return product.ErrorLogs(s.Dir) })
}

func TestTextFormatsOfTheAccessLogNameTheUser(t *testing.T) {
	t.Parallel()
	for name, format := range map[string]string{
		"combined": "format: combined",
		"own":      "template: '$remote_addr - $remote_user [$uri]'",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, accessLog := startSiteWithAccessLog(t, format)
			s.expectResponse(get("/by-key", withAPIKey("app")), "web")
			s.expectResponse(get("/anonymous"), "401")
			for path, want := range map[string]string{"/by-key": "127.0.0.1 - ann [", "/anonymous": "127.0.0.1 - - ["} {
				if line := awaitLogLine(t, accessLog, path); !strings.HasPrefix(line, want) {
					t.Errorf("the line %q does not begin with %q", line, want)
				}
			}
		})
	}
}

// Many clients send their API key as the basic user name, which only the backend checks.
func TestBuiltInFormatsLogOnlyVerifiedUsers(t *testing.T) {
	t.Parallel()
	const key = "key_0123456789"
	for format, logsKey := range map[string]bool{"format: combined": false, "format: json": false, "template: '$remote_user $uri'": true} {
		t.Run(format[:12], func(t *testing.T) {
			t.Parallel()
			s, accessLog := startSiteWithAccessLog(t, format)
			s.applyIngress("open", "/open", "")
			s.applyIngress("annotated", "/annotated", "", "auth-type", "basic", "auth-secret", "staff")
			s.awaitResponse(get("/annotated/verified", withPassword("bob b:other")), "web")
			s.expectResponse(get("/open/key", withPassword(key+":")), "web")
			s.expectResponse(get("/annotated/key", withPassword(key+":")), "401")
			for _, path := range []string{"/open/key", "/annotated/key"} {
				if line := awaitLogLine(t, accessLog, path); strings.Contains(line, key) != logsKey {
					t.Errorf("%q should have the unverified name: %t", line, logsKey)
				}
			}
			s.expectResponse(get("/annotated/again", withPassword("bob b:other")), "web")
			if line := awaitLogLine(t, accessLog, "/annotated/again"); !strings.Contains(line, "bob%20b") {
				t.Errorf("%q lacks the verified user", line)
			}
		})
	}
}
