package failures

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/api/admin"
	"headgate/internal/health"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// This test installs four Ingresses that fail for different reasons: a wrong backend port, a rate limit, an IP allow-list and a
// missing class. The diagnostic commands and the logs must name each reason. failureCase.install creates an Ingress and a Service
// with the case's name, which serve http://<name>.test/app.
func TestCommandsReportFailureReasons(t *testing.T) {
	t.Parallel()
	s := newTestGateway(t, "")
	s.Configure("accessLog: {path: " + s.accessLog + "}") // replaces the test gateway's JSON format with the default format
	// refusingEndpoints are port 81 of three loopback addresses, where nothing listens.
	failureCase{name: "port", endpoints: refusingEndpoints}.install(t, s)
	failureCase{name: "limit", annotations: annotate("limit-rpm=1")}.install(t, s)
	failureCase{name: "office", annotations: annotate("whitelist-source-range=198.51.100.0/24")}.install(t, s)
	removeClass := [2]string{"  ingressClassName: edge\n", ""} // a text of the Ingress manifest, and its replacement
	failureCase{name: "classless", edit: removeClass}.install(t, s)
	s.Start()
	s.Settle(t) // waits until nginx serves the manifests
	// command returns a function that runs a headgate command and returns its output. Some commands show only the last 30 seconds, so the
	// function first sends ten more requests to each of two failing routes.
	command := func(args ...string) func() string {
		return func() string {
			sendTenRequests := sendGETs("/app", 10)
			sendTenRequests(t, s, "port.test")
			sendTenRequests(t, s, "limit.test")
			return s.Output(args...)
		}
	}

	// awaitLineContaining repeats the command until a single line of its output contains all the given texts.
	awaitLineContaining(t, command("status"), "% of the requests for port.test", "connection-refused", "Check targetPort")
	awaitLineContaining(t, command("top", "--once"), "limit.test to Ingress default/limit", "rate-limited", "limit-rpm")
	if top := s.Output("top", "--once"); strings.Contains(top, "backends default/limit") {
		t.Errorf("top blames a healthy Service for a rate limit:\n%s", top)
	}
	if out, err := s.Command("status").CombinedOutput(); err != nil {
		t.Errorf("a failing route has changed the exit code of status: %v\n%s", err, out)
	}
	awaitLineContaining(t, command("backends"), "default/port/80", "requests fail: connection-refused")
	for _, endpoint := range refusingEndpoints {
		awaitLineContaining(t, command("backends", "default/port"), endpoint, "connection-refused")
	}
	awaitLineContaining(t, command("status"), "Ingress default/classless: it names no class")
	awaitLineContaining(t, command("explain", "http://port.test/app"), ":81", "last error: connection-refused")
	awaitLineContaining(t, command("explain", "http://limit.test/app"), "failures", "rate-limited")
	awaitLineContaining(t, command("explain", "http://office.test/app"), "reason", "ip-denied")
	awaitLineContaining(t, func() string { return product.Read(t, s.accessLog) }, `" 502 `, " reason=connection-refused\n")
	awaitLineContaining(t, s.Log.String, "request failed", "reason=connection-refused", "endpoint=127.0.0.")
}

// nginx buffers a large request body in a temporary folder. Moving that folder away causes an error inside nginx.
func TestNginxErrorIsLoggedAsInternalError(t *testing.T) {
	t.Parallel()
	s := newTestGateway(t, "")
	s.SkipErrorLogCheck = true // nginx logs the missing folder as critical
	failureCase{name: "upload"}.install(t, s)
	s.Start()
	s.Settle(t)
	_, rest, _ := strings.Cut(s.NginxConf(), `client_body_temp_path "`)
	folder, _, _ := strings.Cut(rest, `"`)
	product.Must(t, os.Rename(folder, filepath.Join(filepath.Dir(folder), "moved")))

	s.HTTPClient().Do(t.Context(), httpclient.Request{Method: "POST", URL: "http://upload.test/app", Body: strings.Repeat("a", 500_000)})
	s.awaitAccessLog(t, logLine{Host: "upload.test", Reason: "internal-error", Status: 500})
}

// The daemon reports the condition MostRoutesLost when most of its routes disappear. A restart must not clear that warning, although the
// new process has never served those routes.
func TestLostRoutesAreStillReportedAfterRestart(t *testing.T) {
	t.Parallel()
	s := newTestGateway(t, "")
	s.Write("routes.yaml", ingress("a"), ingress("b"))
	s.Start()
	s.Settle(t)
	s.Write("routes.yaml", product.Class("other")) // overwrites both Ingresses with an unrelated object
	reportsLoss := func(status admin.Status) bool { return status.Conditions.Has(health.MostRoutesLost) }
	s.Await(t, "the report of the loss", reportsLoss)

	s.Stop()
	s.Start()
	if status := s.Settle(t); !reportsLoss(status) {
		t.Errorf("after the restart, the conditions are %v", status.Conditions)
	}
}
