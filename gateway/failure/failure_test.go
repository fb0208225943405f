package failure

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite the generated files")

func TestEveryReasonIsUniqueAndExplained(t *testing.T) {
	validName := regexp.MustCompile(`^[a-z][a-z0-9-]+$`)
	seen := map[Reason]bool{}
	for _, d := range slices.Concat(Reasons(), handshakeReasons()) {
		if seen[d.Reason] {
			t.Errorf("%s is listed twice", d.Reason)
		}
		if !validName.MatchString(string(d.Reason)) {
			t.Errorf("the name %q must match %s", d.Reason, validName)
		}
		if d.Explanation == "" {
			t.Errorf("%s needs an explanation", d.Reason)
		}
		if !strings.HasSuffix(d.Advice, ".") {
			t.Errorf("%s needs advice that ends with a full stop, got %q", d.Reason, d.Advice)
		}
		seen[d.Reason] = true
	}
}

// This test is also the generator: with -update, it rewrites the Lua table and the reference page from the lists in reasons.go.
func TestGeneratedFilesAreCurrent(t *testing.T) {
	for file, want := range map[string]string{
		"../../lua/headgate/telemetry/reason_list.lua": luaTable(),
		"../../docs/reference/failure-reasons.md":      referencePage(),
	} {
		if *update {
			if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := os.ReadFile(file); err != nil || string(got) != want {
			t.Errorf("%s is outdated; run `make generate` (read error: %v)", file, err)
		}
	}
}

func luaTable() string {
	var out strings.Builder
	out.WriteString("--- The class of each failure reason. Generated from gateway/failure/reasons.go; do not edit.\n" +
		"--   fault    something is broken\n" +
		"--   refusal  the request was declined or abandoned, perhaps on purpose\n" +
		"--   routine  this happens on every healthy site\n" +
		"return {\n")
	writeList := func(name string, list []Description) {
		fmt.Fprintf(&out, "    %s = {\n", name)
		for _, d := range list {
			fmt.Fprintf(&out, "        [%q] = %q,\n", d.Reason, d.Class)
		}
		out.WriteString("    },\n")
	}
	writeList("requests", Reasons())
	writeList("handshakes", handshakeReasons())
	return out.String() + "}\n"
}

const pageIntroduction = `# Failure reasons

<!-- Generated from gateway/failure/reasons.go. Do not edit. -->

Every request that fails has exactly one of these reasons. [Troubleshooting](../applications/troubleshooting.md) shows where to find it.
If the name of a reason begins with "application", your application has sent the error, and headgate has only passed it on.

## Requests

The status "cut" means that the response had already begun, usually with 200, and ended early.
The statuses 444 and 499 appear only in logs and metrics, because the client gets no response.
A route gets an Event if it keeps failing for a reason of the class "fault" or "refusal". The class "routine" never causes an Event.

| Reason | Status | Class | The request failed because | What to do |
|---|---|---|---|---|
`

const handshakeIntroduction = `
## TLS handshakes

The metric ` + "`headgate_proxy_tls_failures_total`" + ` counts the handshakes that headgate rejects.
It does not count those that OpenSSL or the client ends, because nginx does not report them to headgate.
Examples are an outdated TLS version, a client that distrusts the certificate, and a client certificate that a Gateway does not accept.

| Reason | The handshake failed because | What to do |
|---|---|---|
`

func referencePage() string {
	var out strings.Builder
	out.WriteString(pageIntroduction)
	for _, d := range Reasons() {
		fmt.Fprintf(&out, "| `%s` | %s | %s | %s | %s |\n", d.Reason, d.Statuses, d.Class, d.Explanation, d.Advice)
	}
	out.WriteString(handshakeIntroduction)
	for _, d := range handshakeReasons() {
		fmt.Fprintf(&out, "| `%s` | %s | %s |\n", d.Reason, d.Explanation, d.Advice)
	}
	return out.String()
}
