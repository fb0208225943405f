package boot

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/testlog"
)

// heldRequest is a request whose response headers have arrived, while the backend still holds back the end of the body.
type heldRequest struct{ response *http.Response }

// openHeldRequests starts n such requests to the hosts' virtual IP address (VIP).
// Each request has its own connection, which closes after the response.
func (p *pair) openHeldRequests(t *testing.T, n int) []heldRequest {
	t.Helper()
	requests := make([]heldRequest, n)
	for i := range requests {
		client := newClient(sharedAddress)
		client.Timeout = 0
		client.Transport.(*http.Transport).DisableKeepAlives = true
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+hostName+holdPath, nil)
		if err != nil {
			t.Fatal(err)
		}
		response, err := client.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = response.Body.Close() })
		requests[i] = heldRequest{response}
	}
	return requests
}

func (r heldRequest) assertCompletes(t *testing.T) {
	t.Helper()
	body, err := readHeld(r.response)
	if err != nil || r.response.StatusCode != http.StatusOK || body != backendBody {
		t.Errorf("a request that was open during the drain got %d %q, %v", r.response.StatusCode, body, err)
	}
}

func (h *host) startCommand(ctx context.Context, command ...string) (out *testlog.Buffer, ended <-chan error) {
	out = &testlog.Buffer{}
	result := make(chan error, 1)
	go func() { result <- h.runTo(ctx, out, command...) }()
	return out, result
}

// testDrainWithOpenConnections runs `headgate drain` on the host that holds the VIP. The VIP must move to the other host at once,
// while the open connections keep working. The command must print how many connections remain, and exit when the last one has closed.
func (p *pair) testDrainWithOpenConnections(t *testing.T) {
	drained, successor := p.hosts[0], p.hosts[1]
	const connections = 3
	requests := p.openHeldRequests(t, connections)
	out, ended := drained.startCommand(t.Context(), "headgate", "drain", "--wait", "5m")
	awaitDrainOutput := func(words string) {
		t.Helper()
		eventually(t, bootTimeout, fmt.Sprintf("drain to say %q", words), func() bool { return strings.Contains(out.String(), words) })
	}
	awaitDrainOutput(fmt.Sprintf("%d connections to the VIPs open\n", connections))
	if drained.hasVIP(t) || !successor.hasVIP(t) {
		t.Error("the VIP is not at the other host while drain waits for connections")
	}
	assertNoLossDuring(t, sharedAddress, "a drain that waits for connections", func() {
		p.pod.releaseHeld(t, 1)
		awaitDrainOutput("2 connections to the VIPs open\n")
		select {
		case err := <-ended:
			t.Fatalf("drain ended with open connections: %v\n%s", err, out)
		default:
		}
	})
	p.pod.releaseHeld(t, connections-1)
	for _, request := range requests {
		request.assertCompletes(t)
	}
	awaitDrainOutput("no connection to the VIPs is open\n")
	select {
	case err := <-ended:
		if err != nil {
			t.Errorf("drain: %v\n%s", err, out)
		}
	case <-time.After(bootTimeout):
		t.Fatal("drain does not end")
	}
	t.Logf("drain said:\n%s", out)
	drained.mustRun(t, "headgate undrain")
	p.awaitOwner(t, drained)
}

// testRestartWithInvalidConfig restarts headgate-vip while headgate.yaml is invalid.
// The process must start with the last valid configuration and report the error. Draining must still work.
func (p *pair) testRestartWithInvalidConfig(t *testing.T) {
	owner := p.hosts[0]
	validConfig := owner.read(t, "/etc/headgate/headgate.yaml")
	owner.write(t, "/etc/headgate/headgate.yaml", validConfig+"\nmaxBodySize: plenty\n")
	assertNoLossDuring(t, sharedAddress, "restart of a VIP process with a mistake in its configuration", func() {
		owner.mustRun(t, "systemctl restart headgate-vip")
	})
	if log := owner.mustRun(t, "journalctl -u headgate-vip -p err -o cat --no-pager"); !strings.Contains(log, "maxBodySize") {
		t.Errorf("no error in the log names the key:\n%s", log)
	}
	owner.awaitOutput(t, "! headgate status", "the configuration file is invalid")
	owner.awaitOutput(t, "headgate vip status || true", sharedAddress)
	owner.mustRun(t, "headgate drain --wait 0s && headgate undrain")
	owner.write(t, "/etc/headgate/headgate.yaml", validConfig)
	owner.mustRun(t, "systemctl restart headgate-vip")
	p.awaitOwner(t, owner)
}
