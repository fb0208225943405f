package luapush

import (
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
)

func TestEchoReportsAnErrorStatus(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	listener, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.NotFoundHandler()}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	echo, err := New(Config{Socket: path}).Echo(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer echo.Close()
	if err := echo.AwaitReply(); err == nil || !strings.Contains(err.Error(), "404") {
		t.Errorf("got %v, want the status", err)
	}
}
