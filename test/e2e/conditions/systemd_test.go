package conditions

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/config"
	"headgate/internal/health"
	"headgate/test/kit/product"
	"headgate/test/kit/testlog"
)

// `systemctl status headgate` must also show the health problems (conditions) of two processes that have their own systemd units. This test
// is slow because the daemon gives those processes 20 seconds to start.
func TestSystemdShowsConditionsOfVIPsAndStreams_Integration(t *testing.T) {
	t.Parallel()
	g := product.NewGateway(t, "compat: {ingressNginx: {tcpServices: default/tcp}}")
	notifications := listenAsSystemd(t, g)
	_, port, err := net.SplitHostPort(product.FreeAddress(t))
	product.Must(t, err)
	// Give the stream process a TCP port to serve: the ConfigMap for tcp-services forwards that port to the Service web.
	g.Write("class.yaml", product.Class("edge"))
	g.Write("stream.yaml", product.Service{Name: "web"}.At(product.FreeAddress(t)),
		fmt.Sprintf(`{apiVersion: v1, kind: ConfigMap, metadata: {name: tcp}, data: {%q: "default/web:80"}}`, port))
	g.Start()
	status := g.Await(t, "the stream process runs", func(s admin.Status) bool { return s.StreamProcess != nil && s.StreamProcess.PID > 0 })

	latestStatus := func() (latest string) {
		for line := range strings.Lines(notifications.String()) {
			if strings.HasPrefix(line, "STATUS=") {
				latest = line
			}
		}
		return latest
	}

	stopVIPProcess := mockVIPProcess(t, g, vipclient.Status{
		Version:    status.Version,
		Conditions: health.List{health.New(health.VIPWithoutOwner, "the VIP web has no owner")},
	})
	product.AwaitText(t, "STATUS=degraded: the VIP web has no owner", latestStatus)

	// This host has no VIPs in its configuration, so it is healthy without a VIP process.
	stopVIPProcess()
	product.AwaitText(t, "STATUS=revision ", latestStatus) // the start of a healthy status line

	product.Suspend(t, status.StreamProcess.PID)
	product.AwaitText(t, "STATUS=degraded: the stream process does not answer", latestStatus)
}

// listenAsSystemd collects the gateway's sd_notify messages, one on each line. Call it before the gateway starts.
func listenAsSystemd(t *testing.T, g *product.Gateway) *testlog.Buffer {
	path := g.Path("notify.sock")
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path})
	product.Must(t, err)
	g.Env = append(g.Env, "NOTIFY_SOCKET="+path)
	t.Cleanup(func() {
		g.Stop() // the daemon needs the socket to send STOPPING=1
		product.Must(t, socket.Close())
	})
	messages := &testlog.Buffer{}
	go func() {
		buffer := make([]byte, 4096)
		for {
			length, err := socket.Read(buffer)
			if err != nil {
				return
			}
			_, _ = fmt.Fprintf(messages, "%s\n", buffer[:length])
		}
	}()
	return messages
}

// mockVIPProcess serves a fixed status on the socket of the VIP process. The real process would need root and a network namespace.
func mockVIPProcess(t *testing.T, g *product.Gateway, status vipclient.Status) (stop func()) {
	body, err := json.Marshal(status)
	product.Must(t, err)
	path := vipclient.PathsOf(config.Config{RuntimeDir: g.RuntimeDir}).Socket
	product.Must(t, os.MkdirAll(filepath.Dir(path), 0o750))
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
	product.Must(t, err)

	routes := http.NewServeMux()
	routes.HandleFunc("GET /v1/status", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(body) })
	server := &http.Server{Handler: routes, ReadHeaderTimeout: product.WaitTimeout}
	go func() { _ = server.Serve(listener) }()
	stop = func() { _ = server.Close() }
	t.Cleanup(stop)
	return stop
}
