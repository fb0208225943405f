package boot

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
)

// openRequest is a request whose response headers have arrived, while the backend still holds back the end of the body.
// The drain test uses such requests to keep connections open.
type openRequest struct{ response *http.Response }

// openHeldRequests starts n such requests to the hosts' virtual IP address (VIP).
// Each request has its own connection, which closes after the response.
func (p *pair) open(t *testing.T, n int) []openRequest {
	t.Helper()
	all := make([]openRequest, n)
	for i := range all {
		client := newClient(sharedAddress)
		client.Timeout = 0
		client.Transport.(*http.Transport).DisableKeepAlives = true
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+hostName+holdPath, nil)
		if err != nil {
			t.Fatal(err)
		}
		response, err := client.Do(request) // returns as soon as the headers have arrived
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = response.Body.Close() })
		all[i] = openRequest{response}
	}
	return all
}

// assertCompletes reads the rest of the response, and checks that nothing is missing.
func (o openRequest) ends(t *testing.T) {
	t.Helper()
	word, err := readHeld(o.response)
	if err != nil || o.response.StatusCode != http.StatusOK || word != backendWord {
		t.Errorf("a request that was open during the drain got %d %q, %v", o.response.StatusCode, word, err)
	}
}

// commandOutput collects the output of a command. It can be read while the command is still running.
type printed struct {
	mu   sync.Mutex // guards text
	text bytes.Buffer
}

// Write implements io.Writer.
func (p *printed) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.text.Write(b)
}

func (p *printed) String() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.text.String()
}

// startCommand runs a command on the host in the background. The channel receives the command's result.
func (h *host) begin(ctx context.Context, command ...string) (out *printed, ended <-chan error) {
	out = &printed{}
	result := make(chan error, 1)
	go func() { result <- h.runTo(ctx, out, command...) }()
	return out, result
}

// testDrainWithOpenConnections runs `headgate drain` on the host that holds the VIP. The VIP must move to the other host at once,
// while the open connections keep working. The command must print how many connections remain, and exit when the last one has closed.
func (p *pair) drainOpen(t *testing.T) {
	from, to := p.hosts[0], p.hosts[1]
	const connections = 3
	open := p.open(t, connections)
	out, ended := from.begin(t.Context(), "headgate", "drain", "--wait", "5m")
	says := func(words string) {
		t.Helper()
		eventually(t, bootLimit, fmt.Sprintf("drain to say %q", words), func() bool { return strings.Contains(out.String(), words) })
	}
	says(fmt.Sprintf("%d connections to the VIPs open\n", connections))
	if from.has(t) || !to.has(t) {
		t.Error("the VIP is not at the other host while drain waits for connections")
	}
	during(t, sharedAddress, "a drain that waits for connections", func() {
		p.pod.let(t, 1)
		says("2 connections to the VIPs open\n")
		select {
		case err := <-ended:
			t.Fatalf("drain ended with open connections: %v\n%s", err, out)
		default:
		}
	})
	p.pod.let(t, connections-1)
	for _, o := range open {
		o.ends(t)
	}
	says("no connection to the VIPs is open\n")
	select {
	case err := <-ended:
		if err != nil {
			t.Errorf("drain: %v\n%s", err, out)
		}
	case <-time.After(bootLimit):
		t.Fatal("drain does not end")
	}
	t.Logf("drain said:\n%s", out)
	from.must(t, "headgate undrain")
	p.settled(t, from)
}

// testRestartWithInvalidConfig restarts headgate-vip while headgate.yaml is invalid.
// The process must start with the last valid configuration and report the error. Draining must still work.
func (p *pair) mistake(t *testing.T) {
	owner := p.hosts[0]
	good := owner.read(t, "/etc/headgate/headgate.yaml")
	owner.write(t, "/etc/headgate/headgate.yaml", good+"\nmaxBodySize: plenty\n")
	during(t, sharedAddress, "restart of a VIP process with a mistake in its configuration", func() {
		owner.must(t, "systemctl restart headgate-vip")
	})
	if log := owner.must(t, "journalctl -u headgate-vip -p err -o cat --no-pager"); !strings.Contains(log, "maxBodySize") {
		t.Errorf("no error in the log names the key:\n%s", log)
	}
	owner.says(t, "! headgate status", "the configuration file is invalid")
	owner.says(t, "headgate vip status || true", sharedAddress)
	owner.must(t, "headgate drain --wait 0s && headgate undrain")
	owner.write(t, "/etc/headgate/headgate.yaml", good)
	owner.must(t, "systemctl restart headgate-vip")
	p.settled(t, owner)
}
