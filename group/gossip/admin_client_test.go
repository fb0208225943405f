package gossip

import (
	"errors"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"headgate/internal/socket"
)

func serveAdmin(t *testing.T, h http.Handler) string {
	t.Helper()
	socketPath := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", socketPath)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: h, ReadHeaderTimeout: time.Second}
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close(); <-ended })
	return socketPath
}

func TestAdminClientFetchesStatusAndRotatesKey(t *testing.T) {
	secret := NewSecret()
	a := startHost(t, hostSpec{name: "a", secret: secret})
	b := startHost(t, hostSpec{name: "b", secret: secret}, a)
	waitForMembers(t, "a b", a, b)
	socketPath := serveAdmin(t, a.Handler())
	status, err := FetchStatus(t.Context(), socketPath)
	if err != nil || len(status.Members) != 2 {
		t.Fatalf("got %+v, %v; want two members", status, err)
	}
	other := status.Members[1]
	if status.Host != "a" || !strings.HasPrefix(status.Address, "127.0.0.1:") {
		t.Errorf("got %+v, want host a on 127.0.0.1", status)
	}
	if other.Name != "b" || !other.Address.Addr().IsLoopback() {
		t.Errorf("the other member is %+v, want b on a loopback address", other)
	}
	if status.Keys[0] != secret.ID() {
		t.Errorf("the keys are %v, want %s first", status.Keys, secret.ID())
	}
	rotation, err := RequestRotation(t.Context(), socketPath)
	if err != nil || !rotation.Finished || len(rotation.Hosts) != 2 {
		t.Fatalf("got %+v, %v; want a finished rotation on both hosts", rotation, err)
	}
	// The next rotation must fail, because b cannot write its keyring file.
	b.cfg.Keyring = "/nowhere/keyring" // no data race: b reads this field only during a rotation
	rotation, err = RequestRotation(t.Context(), socketPath)
	if !errors.Is(err, ErrRotation) || len(rotation.Hosts) != 1 {
		t.Fatalf("got %+v, %v; want ErrRotation and the result of one host", rotation, err)
	}
	if strings.Count(err.Error(), ErrRotation.Error()) != 1 {
		t.Fatalf("the error %q must contain %q exactly once", err, ErrRotation)
	}
	result := rotation.Hosts[0]
	if result.OK || result.Host != "b" || !strings.HasPrefix(result.Message, "add: write the keyring") {
		t.Errorf("got %+v, want b to fail at writing its keyring", result)
	}
	// The first step of that rotation has failed, and was rolled back.
	rotation, err = RequestFinishRotation(t.Context(), socketPath)
	if err != nil || !rotation.Finished {
		t.Errorf("got %+v, %v; want a finished rotation", rotation, err)
	}
}

func TestAdminClientReportsUnreachableProcess(t *testing.T) {
	_, err := FetchStatus(t.Context(), filepath.Join(t.TempDir(), "s"))
	if !errors.Is(err, socket.ErrUnreachable) || !strings.Contains(err.Error(), "'headgate vip run' does not run") {
		t.Errorf("no socket: %v", err)
	}
	// A process that does not gossip has an admin socket too, but responds to these paths with 404.
	socketPath := serveAdmin(t, http.NotFoundHandler())
	_, err = RequestRotation(t.Context(), socketPath)
	if !errors.Is(err, socket.ErrUnreachable) || !strings.Contains(err.Error(), "gossip is off") {
		t.Errorf("a process without gossip: %v", err)
	}
}
