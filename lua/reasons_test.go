package lua

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Every error response of the proxy must carry a reason code from telemetry/reason_list.lua. At run time, an unknown reason is
// only detected when a request reaches that code, and a missing reason is never detected. So this test scans the Lua source for both.
func TestErrorsNameAKnownReason(t *testing.T) {
	knownReasons, err := files.ReadFile("headgate/telemetry/reason_list.lua")
	if err != nil {
		t.Fatal(err)
	}
	// Matches calls that pass a reason, such as r:fail("some-reason"), and captures the quoted reason.
	textBeforeReason := []string{
		`(?:answer|send_error|respond|reject_unavailable|lack_backend)\([^,()]+, `, // the reason is the second argument
		`reasons\.exit\(ngx, [^,]+, `,                  // the third argument
		`(?::fail|:set_reason|:lack_backend|reject)\(`, // the first argument
		`reasons\.set\(ngx, `,
	}
	callWithReason := regexp.MustCompile(`(?:` + strings.Join(textBeforeReason, "|") + `)("[^"]*")`)
	// Matches calls that pass only a status, such as ngx.exit(503), and captures the status.
	callWithoutReason := regexp.MustCompile(`\b(?:answer|send_error|ngx\.exit)\(([^,()]+)\)`)
	successes := []string{"200", "NO_CONTENT", "ngx.HTTP_OK", "ngx.OK"}
	// These files serve no clients, record the reason in a separate statement, or leave it to telemetry/failures.lua.
	exemptPaths := strings.Fields(`listener/ telemetry/reason.lua route/responses.lua http/redirect.lua ffi/connection.lua
		init/parts/certificates.lua init/phases/route.lua upstream/calls.lua upstream/balancer.lua filter/plugins/handler.lua
		filter/clientcertificate/handler.lua`)
	for _, f := range embeddedFiles() {
		// These files respond to the daemon through the control API, which has error codes of its own.
		if strings.HasPrefix(f.name, "headgate/control/") || f.name == "headgate/listener/acme.lua" {
			continue
		}
		for _, match := range callWithReason.FindAllStringSubmatch(string(f.content), -1) {
			quotedReason := match[1]
			isListed := strings.Contains(string(knownReasons), "["+quotedReason+"]") // The list is a Lua table with keys such as ["no-route"].
			if !isListed {
				t.Errorf("%s: %s is not in gateway/failure/reasons.go", f.name, quotedReason)
			}
		}
		if slices.ContainsFunc(exemptPaths, func(prefix string) bool { return strings.HasPrefix(f.name, "headgate/"+prefix) }) {
			continue
		}
		for _, match := range callWithoutReason.FindAllStringSubmatch(string(f.content), -1) {
			if !slices.Contains(successes, match[1]) {
				t.Errorf("%s: %s names no reason; see telemetry/reason.lua", f.name, match[0])
			}
		}
	}
}
