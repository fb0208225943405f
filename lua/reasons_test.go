package lua

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/search"
)

// Every error response of the proxy must carry a reason code from telemetry/reason_list.lua. At run time, an unknown reason is
// only detected when a request reaches that code, and a missing reason is never detected. So this test scans the Lua source for both.
func TestErrorsNameAKnownReason(t *testing.T) {
	knownReasons, err := files.ReadFile("headgate/telemetry/reason_list.lua")
	if err != nil {
		t.Fatal(err)
	}
	// The patterns name only functions that a module or an object exports. Each captures the quoted reason.
	const reason = `("[^"]*")`
	callWithReason := search.Compile(t,
		`answer\([^,()]+, `+reason,
		`send_error\([^,()]+, `+reason,
		`respond\([^,()]+, `+reason,
		`reject_unavailable\([^,()]+, `+reason,
		`lack_backend\((?:[^,()]+, )?`+reason,
		`\w\([45]\d\d, `+reason, // any call that begins with an error status, such as that of a local function
		`telemetry\.reason\.exit\([^,]+, [^,]+, `+reason,
		`telemetry\.reason\.set\([^,]+, `+reason,
		`:fail\(`+reason,
		`:set_reason\(`+reason,
		`reject\(`+reason,
	)
	// callWithoutReason matches calls that pass only a status, such as ngx.exit(503), and captures the status.
	callWithoutReason := search.Compile(t, `\b(?:answer|send_error)\(([^,()]+)\)`, `\bngx\.exit\(([^,()]+)\)`)
	successStatus := regexp.MustCompile(`^(200|204)$|\bngx\.(HTTP_OK|OK)$`)
	// These files may send an error status without a reason in the same call. Each of them either serves no clients, records the reason in a
	// separate statement, or lets telemetry/failures.lua determine the reason.
	exemptPaths := strings.Fields(`listener/ telemetry/reason.lua route/responses.lua http/redirect.lua ffi/connection.lua
		init/parts/certificates.lua init/phases/route.lua upstream/calls.lua upstream/balancer.lua
		filter/clientcertificate/handler.lua http/respond.lua`)
	for _, exempt := range exemptPaths {
		if _, err := os.Stat("headgate/" + exempt); err != nil {
			t.Errorf("an exempt file has moved: %v", err)
		}
	}
	for f := range embeddedFiles {
		// These files respond to the daemon through the control API, which has error codes of its own.
		if strings.HasPrefix(f.name, "headgate/control/") || f.name == "headgate/listener/acme.lua" {
			continue
		}
		source := search.NormalizeLua(string(f.content))
		for _, match := range callWithReason.FindAll(source) {
			quotedReason := match[1]
			isListed := strings.Contains(string(knownReasons), "["+quotedReason+"]")
			if !isListed {
				t.Errorf("%s: %s is not in gateway/failure/reasons.go", f.name, quotedReason)
			}
		}
		if slices.ContainsFunc(exemptPaths, func(prefix string) bool { return strings.HasPrefix(f.name, "headgate/"+prefix) }) {
			continue
		}
		for _, match := range callWithoutReason.FindAll(source) {
			if !successStatus.MatchString(match[1]) {
				t.Errorf("%s: %s names no reason; see telemetry/reason.lua", f.name, match[0])
			}
		}
	}
}
