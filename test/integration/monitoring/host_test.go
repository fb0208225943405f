// Package monitoring tests the metrics from outside: who may scrape them, and what Debian's Prometheus makes of the output of
// `headgate scrape-config`, of the Grafana dashboard and of the alert rules.
package monitoring

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

func TestMain(m *testing.M) {
	needs.OrSkipPackage(needs.Programs("prometheus", "promtool"))
	os.Exit(product.Isolate(m.Run, product.Headgate))
}

// host is a daemon with its proxy, and the address of metrics.remote.listen.
type host struct {
	*product.Gateway
	remote string
}

func newHost(t *testing.T) *host {
	t.Helper()
	return &host{product.NewGateway(t, ""), product.FreeAddress(t)}
}

// configure takes further keys of metrics.remote, further keys of metrics, and further top-level keys.
func (h *host) configure(remote, metrics, others string) {
	h.Configure(fmt.Sprintf("gossip: {host: Edge_1}\nmetrics: {listen: %q, remote: {listen: %q, %s}, %s}\n%s", h.Metrics, h.remote, remote, metrics, others))
}

// run gives the output of a command, or its error message if it is to fail.
func (h *host) run(t *testing.T, code int, args ...string) string {
	t.Helper()
	var out, errOut bytes.Buffer
	cmd := h.Command(args...)
	cmd.Stdout, cmd.Stderr = &out, &errOut
	if err := cmd.Run(); cmd.ProcessState.ExitCode() != code {
		t.Fatalf("headgate %v: %v, want exit code %d\n%s%s", args, err, code, &out, &errOut)
	}
	if code != 0 {
		return errOut.String()
	}
	return strings.TrimSpace(out.String())
}

func (h *host) write(t *testing.T, name, text string) string {
	t.Helper()
	product.Replace(t, h.Path(name), text)
	return h.Path(name)
}

func promtool(t *testing.T, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), "promtool", args...).CombinedOutput(); err != nil {
		t.Errorf("promtool %v (`make deps` installs it): %v\n%s", args, err, out)
	}
}

func has(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("no %q in:\n%s", part, text)
		}
	}
}
