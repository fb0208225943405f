package proxyupdate

import (
	"context"
	"crypto/tls"
	"net"
	"path/filepath"
	"testing"
	"time"
)

func TestAPausedNginxExcusesNoCertificate(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	h := handshake{&servedCertificate{serverName: "shop.test"}, tls.VersionTLS13}
	if !h.failsAt(t.Context(), path) {
		t.Error("a certificate counts although nginx has no HTTPS listener")
	}
	paused, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer paused.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if h.failsAt(ctx, path) {
		t.Error("the trial would leave out a certificate because nginx was silent")
	}
}
