package luapush

import (
	"errors"
	"net"
	"net/http"
	"path/filepath"
	"testing"
)

// The Lua code of releases 0.1 and 0.2 answers unknown calls with 404.
func TestEchoOfOtherAnswers(t *testing.T) {
	for status, old := range map[int]bool{http.StatusNotFound: true, http.StatusServiceUnavailable: false} {
		path := filepath.Join(t.TempDir(), "s")
		listener, err := net.Listen("unix", path)
		if err != nil {
			t.Fatal(err)
		}
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) })}
		go func() { _ = server.Serve(listener) }()
		t.Cleanup(func() { _ = server.Close() })
		e, err := New(Config{Socket: path}).Echo(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if err := e.Await(); err == nil || errors.Is(err, ErrNoEcho) != old {
			t.Errorf("status %d gives %v", status, err)
		}
		e.Close()
	}
}
