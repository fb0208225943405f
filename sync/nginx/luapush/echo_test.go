package luapush

import (
	"errors"
	"net"
	"net/http"
	"path/filepath"
	"testing"
)

// Echo is the health check connection to an nginx worker. The proxies of releases 0.1 and 0.2 do not support it and respond with 404, which
// must become ErrNoEcho. Any other error status must become a different error.
func TestEchoErrorResponses(t *testing.T) {
	for status, wantErrNoEcho := range map[int]bool{http.StatusNotFound: true, http.StatusServiceUnavailable: false} {
		path := filepath.Join(t.TempDir(), "s")
		listener, err := net.Listen("unix", path)
		if err != nil {
			t.Fatal(err)
		}
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) })}
		go func() { _ = server.Serve(listener) }()
		t.Cleanup(func() { _ = server.Close() })
		echo, err := New(Config{Socket: path}).Echo(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		err = echo.AwaitReply()
		if err == nil {
			t.Errorf("status %d gives no error", status)
		} else if errors.Is(err, ErrNoEcho) != wantErrNoEcho {
			t.Errorf("status %d gives %v; want ErrNoEcho: %t", status, err, wantErrNoEcho)
		}
		echo.Close()
	}
}
