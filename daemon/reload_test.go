package daemon

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"testing"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/config"
)

// A slow reload of nginx can use up the time of the request for `headgate reload`. The new configuration is in force by then, so the VIP
// process must still get it.
func TestALateReloadReachesTheVIPProcess(t *testing.T) {
	c := config.Default()
	c.RuntimeDir = t.TempDir()
	paths := vipclient.PathsOf(c)
	if err := os.Mkdir(paths.Dir, 0o700); err != nil {
		t.Fatal(err)
	}
	listener, err := new(net.ListenConfig).Listen(t.Context(), "unix", paths.Socket)
	if err != nil {
		t.Fatal(err)
	}
	var requestedPath atomic.Value
	vipProcess := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(
		func(w http.ResponseWriter, r *http.Request) {
			requestedPath.Store(r.URL.Path)
			_, _ = io.WriteString(w, "{}")
		})}}
	vipProcess.Start()
	defer vipProcess.Close()

	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	rl := &reloader{plane: &dataPlane{env: &environment{}}}
	active := &activeConfig{config: c}
	rl.reloadVIPProcess(expired, active, active, &admin.Reconfiguration{})
	if got := requestedPath.Load(); got != vipclient.BGPPath {
		t.Errorf("the VIP process got a request for %v, want %s", got, vipclient.BGPPath)
	}
}
