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
// The error must suggest that the daemon runs an older version, instead of repeating the daemon's message "no such operation".
func TestCallOfAnOlderDaemon(t *testing.T) {
	runtimeDir := t.TempDir()
	if err := os.MkdirAll(filepath.Dir(SocketPath(runtimeDir)), 0o700); err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("unix", SocketPath(runtimeDir))
	if err != nil {
		t.Fatal(err)
	}
	olderDaemonHandler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, `{"error": "no such operation: /api/v1/openapi.json lists them"}`)
	})
	daemon := &httptest.Server{Listener: listener, Config: &http.Server{Handler: olderDaemonHandler}}
	daemon.Start()
	defer daemon.Close()

	err = Call(t.Context(), runtimeDir, Request{Path: "/clusters"}, new(string))
	if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "older version") {
		t.Errorf("got %v, want a refusal that points to the daemon's version", err)
	}
}
