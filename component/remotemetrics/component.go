package remotemetrics

import (
	"context"
	"net/http"

	"headgate/api"
	"headgate/component"
	"headgate/config"
	"headgate/internal/socket"
)

// Component returns the daemon's HTTPS listener on which Prometheus scrapes metrics from another machine. The setting
// metrics.remote.listen turns it on. h provides the daemon's services.
//
// A component's Routes are served on the local admin socket. Its Tasks run in the background: Start acquires a resource, Run serves it,
// and the daemon reports and retries an error of either.
func Component(h *component.Host) component.Component {
	c := component.Component{Name: "remote-metrics", Routes: map[string]http.Handler{"GET " + TargetPath: targetHandler(h)}}
	address := h.Config.Metrics.Remote.Listen
	if address == "" {
		return c
	}
	server := &Server{
		Settings: func() config.RemoteMetrics { return currentSettings(h) },
		Keyring:  h.Tokens, // verifies bearer tokens
		Metrics:  h.Metrics.ServeHostScrape,
		Log:      h.Log.With("component", "metrics"),
	}
	// port.Task returns a task that opens the port and serves it. start checks the address before it lets that task open the port.
	port := component.TCPServer{Key: "metrics.remote.listen", Address: address, Serve: server.Serve}
	listenTask := port.Task()
	start := func(ctx context.Context) error {
		if err := checkAddress(address, h.Config.VIP.All()); err != nil {
			return err
		}
		return listenTask.Start(ctx)
	}
	// The TLS files are checked in a separate task, so that a bad file is reported without keeping the port closed.
	c.Tasks = []component.Task{{Start: start, Run: listenTask.Run}, {Start: server.checkFiles}}
	c.ShutdownStage = component.StopLast // Keep serving until the last stage of the daemon's shutdown.
	return c
}

// currentSettings returns the current settings of metrics.remote. If they name no certificate, it fills in the host's default certificate.
func currentSettings(h *component.Host) config.RemoteMetrics {
	settings := h.CurrentConfig().Metrics.Remote
	if settings.CertificateFile == "" {
		settings.CertificateFile = h.Machine.Certificate.Certificate
		settings.KeyFile = h.Machine.Certificate.Key
	}
	return settings
}

// targetHandler describes this host as a Prometheus target, for the command `headgate scrape-config`.
func targetHandler(h *component.Host) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		target, err := Describe(currentSettings(h))
		if err != nil {
			api.WriteError(w, api.Errorf(http.StatusConflict, "%v", err))
			return
		}
		target.Host = h.Name
		target.IngressNginx = h.CurrentConfig().Metrics.IngressNginx // whether metrics are also exported under ingress-nginx's names
		socket.WriteJSON(w, http.StatusOK, target)
	}
}
