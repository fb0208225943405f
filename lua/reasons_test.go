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
	knownReasons, err := files.ReadFile("headgate/telemetry/reason_list.lua") // generated from gateway/failure/reasons.go
	if err != nil {
		t.Fatal(err)
	}
	// callWithReason matches calls that pass a reason, such as r:fail("some-reason"), and captures the quoted reason.
	textBeforeReason := []string{
		`(?:answer|send_error|respond|reject_unavailable|lack_backend)\([^,()]+, `, // the reason is the second argument
		`reasons\.exit\(ngx, [^,]+, `,                  // the reason is the third argument
		`(?::fail|:set_reason|:lack_backend|reject)\(`, // the reason is the first argument
		`reasons\.set\(ngx, `,                          // the reason follows ngx
	}
	callWithReason := regexp.MustCompile(`(?:` + strings.Join(textBeforeReason, "|") + `)("[^"]*")`)
	// callWithoutReason matches calls that pass only a status, such as ngx.exit(503), and captures the status.
	callWithoutReason := regexp.MustCompile(`\b(?:answer|send_error|ngx\.exit)\(([^,()]+)\)`)
	successStatuses := []string{"200", "NO_CONTENT", "ngx.HTTP_OK", "ngx.OK"}
	// These files may send an error status without a reason in the same call. Each of them either serves no clients, records the reason in a
	// separate statement, or lets telemetry/failures.lua determine the reason.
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
			if !slices.Contains(successStatuses, match[1]) {
				t.Errorf("%s: %s names no reason; see telemetry/reason.lua", f.name, match[0])
			}
		}
	}
}
