package admin

import (
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// After an upgrade, the CLI may call an operation that the running daemon does not have yet.
// The error must point to the daemon's version, instead of repeating its "no such operation".
func TestCallOfAnOlderDaemon(t *testing.T) {
	dir := t.TempDir()
	if err := os.MkdirAll(filepath.Dir(SocketPath(dir)), 0o700); err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("unix", SocketPath(dir))
	if err != nil {
		t.Fatal(err)
	}
	likeRelease03 := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, `{"error": "no such operation: /api/v1/openapi.json lists them"}`)
	})
	daemon := &httptest.Server{Listener: listener, Config: &http.Server{Handler: likeRelease03}}
	daemon.Start()
	defer daemon.Close()

	err = Call(t.Context(), dir, Request{Path: "/clusters"}, new(string))
	if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "older version") {
		t.Errorf("got %v, want a refusal that points to the daemon's version", err)
	}
}
