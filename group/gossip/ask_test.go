package gossip

import (
	"errors"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// serveAdmin serves the handler on a Unix socket until the test ends, and returns the path of the socket.
func serveAdmin(t *testing.T, h http.Handler) string {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: h, ReadHeaderTimeout: time.Second}
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close(); <-ended })
	return socket
}

// The test calls the client functions behind `headgate gossip` on the admin socket of host a, which is in a group with host b.
func TestTheCommandsTalkToTheProcess(t *testing.T) {
	s := NewSecret()
	a := start(t, host{name: "a", secret: s})
	b := start(t, host{name: "b", secret: s}, a)
	together(t, "a b", a, b)
	socket := serveAdmin(t, a.Handler())
	status, err := Ask(t.Context(), socket)
	if err != nil || len(status.Members) != 2 {
		t.Fatalf("%+v, %v", status, err)
	}
	other := status.Members[1]
	if status.Host != "a" || !strings.HasPrefix(status.Address, "127.0.0.1:") || other.Name != "b" || !other.Address.Addr().IsLoopback() || status.Keys[0] != s.ID() {
		t.Errorf("%+v", status)
	}
	r, err := AskToRotate(t.Context(), socket)
	if err != nil || !r.Finished || len(r.Hosts) != 2 {
		t.Fatalf("%+v, %v", r, err)
	}
	// The next rotation must fail, because b cannot write its keyring file.
	b.cfg.Keyring = "/nowhere/keyring" // no data race: b reads this field only during a rotation
	r, err = AskToRotate(t.Context(), socket)
	if !errors.Is(err, ErrRotation) || len(r.Hosts) != 1 || strings.Count(err.Error(), ErrRotation.Error()) != 1 {
		t.Fatalf("%+v, %v", r, err)
	}
	if o := r.Hosts[0]; o.OK || o.Host != "b" || !strings.HasPrefix(o.Message, "add: write the keyring") {
		t.Errorf("%+v", o)
	}
	if r, err = AskToFinish(t.Context(), socket); err != nil || !r.Finished {
		t.Errorf("%+v, %v", r, err)
	}
}

func TestNobodyAnswers(t *testing.T) {
	if _, err := Ask(t.Context(), filepath.Join(t.TempDir(), "s")); !errors.Is(err, ErrUnreachable) {
		t.Errorf("no socket: %v", err)
	}
	socket := serveAdmin(t, http.NotFoundHandler())
	if _, err := AskToRotate(t.Context(), socket); !errors.Is(err, ErrUnreachable) || !strings.Contains(err.Error(), "does not gossip") {
		t.Errorf("a process without gossip: %v", err)
	}
}
