package forwarding

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"headgate/gateway/bgpconfig"
	"headgate/gateway/forward"
)

// The daemon's Client sends the desired state to the Server in the VIP process, which manages the virtual IP addresses and programs the
// kernel. A message has one JSON "line" for each address or service, and ends with {"end":true}. diffLines returns the lines that turn one
// state into another, so it returns nil for equal states. Yield lets the real process pause during long work, and does nothing here.

// fakeVIPProcess stands in for the process to which the daemon's Client sends the TCP and UDP services. It is both the Client's HTTP
// transport and the Server's Kernel.
type fakeVIPProcess struct {
	server  chan *Server         // holds the current Server, or nil while the process is down
	applied chan forward.Desired // receives each state that is applied to the kernel
}

func (p fakeVIPProcess) Apply(_ context.Context, d forward.Desired) { p.applied <- d }

func (fakeVIPProcess) Verdicts() map[forward.Key]forward.Verdict { return nil }

func (fakeVIPProcess) Stats() (map[forward.Key]forward.Stats, error) { return nil, nil }

func (p fakeVIPProcess) RoundTrip(r *http.Request) (*http.Response, error) {
	s := <-p.server
	p.server <- s // Put it back for the next request.
	if s == nil {
		return nil, os.ErrNotExist
	}
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	return w.Result(), nil
}

// desiredWithPorts returns a state that has, for each port N, the address 192.0.2.N and a service on it.
func desiredWithPorts(ports ...uint16) forward.Desired {
	var lines []line
	for _, port := range ports {
		ip := netip.AddrFrom4([4]byte{192, 0, 2, byte(port)})
		lines = append(lines, line{Address: ip}, line{
			Service: &forward.Service{Key: forward.Key{Address: netip.AddrPortFrom(ip, port)}, Restricted: true},
		})
	}
	return applyLines(forward.Desired{}, lines)
}

func TestClientResendsStateAfterServerRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := fakeVIPProcess{server: make(chan *Server, 1), applied: make(chan forward.Desired, 1)}
		c := NewClient("", slog.New(slog.DiscardHandler)) // the fake transport needs no socket path
		c.http = &http.Client{Transport: p}
		p.server <- &Server{Kernel: p, Yield: func() {}}
		go func() { _ = c.Run(t.Context()) }()
		for _, d := range []forward.Desired{desiredWithPorts(1, 2), desiredWithPorts(2, 3)} {
			c.Set(t.Context(), d)
			if len(p.applied) != 1 {
				t.Fatalf("the kernel does not have %v when Set returns", d)
			}
			got := <-p.applied
			if diffLines(got, d) != nil {
				t.Fatalf("the kernel has %v, want %v", got, d)
			}
		}
		// Stop the process.
		<-p.server
		p.server <- nil
		time.Sleep(2 * restartGrace) // on the fake clock; an outage is reported only after restartGrace
		if c.FailureMessage() == "" {
			t.Error("a missing VIP process is not reported")
		}
		for range 2 { // the second restart happens between two requests, so no connection fails
			<-p.server
			p.server <- &Server{Kernel: p, Yield: func() {}}
			got := <-p.applied
			synctest.Wait()
			if diffLines(got, desiredWithPorts(2, 3)) != nil || c.FailureMessage() != "" {
				t.Errorf("after a restart, want the last state and no failure; got %v, %q", got, c.FailureMessage())
			}
		}
	})
}

// Truncated or malformed input must be rejected, both as a request and as the stored file.
func TestDamagedInputChangesNothing(t *testing.T) {
	for _, text := range []string{"", "{", `{"address":"192.0.2.1"}`, `{"address":"x"}` + "\n" + `{"end":true}`} {
		s := &Server{File: filepath.Join(t.TempDir(), "services"), Yield: func() {}, Log: slog.New(slog.DiscardHandler)}
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequest(http.MethodPut, Path, strings.NewReader(text)))
		if w.Code != http.StatusBadRequest {
			t.Errorf("%q as a request: status %d, want 400", text, w.Code)
		}
		if err := os.WriteFile(s.File, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if s.Stored() != nil {
			t.Errorf("%q is accepted as the stored file", text)
		}
	}
}

// If the daemon marks its BGP configuration (Peering) as incomplete, the stored one stays in use. A complete one replaces it, even if
// it is empty.
func TestIncompletePeeringKeepsTheStoredOne(t *testing.T) {
	p := fakeVIPProcess{applied: make(chan forward.Desired, 1)}
	known := bgpconfig.Plan{Peers: []bgpconfig.Peer{{Name: "tor", Password: "sesame"}}}
	s := &Server{File: filepath.Join(t.TempDir(), "services"), Kernel: p, Yield: func() {}}
	if err := s.save(forward.Desired{Peering: known}); err != nil || s.Stored() == nil {
		t.Fatalf("not stored: %v", err)
	}
	for _, step := range []struct{ sent, want bgpconfig.Plan }{
		{sent: bgpconfig.Plan{Incomplete: true}, want: known},
		{sent: bgpconfig.Plan{}, want: bgpconfig.Plan{}},
	} {
		var body strings.Builder
		_ = writeLines(&body, diffLines(forward.Desired{}, forward.Desired{Peering: step.sent}), s.Yield)
		s.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPut, Path, strings.NewReader(body.String())))
		got := <-p.applied
		if !got.Peering.Equal(step.want) {
			t.Errorf("after sending %+v: applied %+v, want %+v", step.sent, got.Peering, step.want)
		}
	}
}
