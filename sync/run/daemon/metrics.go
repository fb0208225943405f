package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"

	"headgate/gateway/model"
	"headgate/sync/api"
	"headgate/sync/api/admin"
	"headgate/sync/api/nginxmetrics"
	"headgate/sync/api/vipclient"
	"headgate/sync/api/vipmetrics"
	"headgate/sync/component/remotemetrics"
	"headgate/sync/config"
	"headgate/sync/host/socket"
)

func (d *daemon) openMetrics(ctx context.Context) error {
	d.metrics = admin.NewMetrics(func() admin.Status { return d.status(context.WithoutCancel(ctx)) })
	d.metrics.Include(d.serviceMetrics)
	d.metrics.IncludeForHost(d.vipMetrics)
	d.metrics.Translate(d.asIngressNginx)
	var err error
	if d.metricsListener, err = d.listenForMetrics(ctx, "metrics.listen", d.config.Metrics.Listen); err != nil {
		return err
	}
	d.remoteListener, err = d.listenForMetrics(ctx, "metrics.remote.listen", d.config.Metrics.Remote.Listen)
	return err
}

// listenForMetrics returns nil for an empty address.
func (d *daemon) listenForMetrics(ctx context.Context, key, address string) (net.Listener, error) {
	if address == "" {
		return nil, nil
	}
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("listen for metrics (write another %s, or \"\" to do without): %w", key, err)
	}
	d.log.Info("metrics are served", "address", l.Addr().String())
	return l, nil
}

func (d *daemon) closeMetrics() (all error) {
	for _, l := range []net.Listener{d.metricsListener, d.remoteListener} {
		if l == nil {
			continue
		}
		if err := l.Close(); !errors.Is(err, net.ErrClosed) { // Serve closed it when it ran
			all = errors.Join(all, err)
		}
	}
	return all
}

func (d *daemon) serveMetrics(ctx context.Context) error {
	if d.metricsListener == nil {
		return idle(ctx)
	}
	return d.metrics.Serve(ctx, d.metricsListener)
}

func (d *daemon) serveRemoteMetrics(ctx context.Context) error {
	if d.remoteListener == nil {
		return idle(ctx)
	}
	server := remotemetrics.Server{
		Settings: d.remoteSettings, Keyring: d.site.Keyring, Answer: d.metrics.AnswerForHost, Log: d.log.With("component", "metrics"),
	}
	return server.Serve(ctx, d.remoteListener)
}

// remoteSettings are those in force, with the default certificate unless they name another.
func (d *daemon) remoteSettings() config.RemoteMetrics {
	r := d.inForce.Load().config.Metrics.Remote
	if r.CertificateFile == "" {
		r.CertificateFile, r.KeyFile = d.machine.Certificate.Certificate, d.machine.Certificate.Key
	}
	return r
}

// describeTarget answers `headgate scrape-config`.
func (d *daemon) describeTarget(w http.ResponseWriter, _ *http.Request) {
	target, err := remotemetrics.Describe(d.remoteSettings())
	if err != nil {
		api.WriteError(w, api.Errorf(http.StatusConflict, "%v", err))
		return
	}
	target.Host, target.IngressNginx = d.hostName(), d.inForce.Load().config.Metrics.IngressNginx
	socket.WriteJSON(w, http.StatusOK, target)
}

// vipMetrics is nil if the VIP process does not answer, which headgate_unit_up shows.
func (d *daemon) vipMetrics(ctx context.Context) admin.Collector {
	ctx, cancel := context.WithTimeout(ctx, processTimeout)
	defer cancel()
	s, err := vipclient.Ask(ctx, vipclient.PathsOf(d.config))
	if err != nil {
		return nil
	}
	return vipmetrics.Collector(func() vipclient.Status { return s })
}

// asIngressNginx is nil unless metrics.ingressNginx is on. The labels keep the values that they had with ingress-nginx, where
// the configuration reveals them.
func (d *daemon) asIngressNginx(proxy []byte) []byte {
	c := d.inForce.Load().config
	if !c.Metrics.IngressNginx {
		return nil
	}
	configMap, _ := config.ParseKey(c.Compat.IngressNginx.ConfigMap) // empty without one
	controller := nginxmetrics.Controller{Namespace: cmp.Or(configMap.Namespace, "headgate"), Class: "k8s.io/ingress-nginx", Pod: d.hostName()}
	if !c.TakeOverIngressNginx && len(c.ControllerNames) > 0 {
		controller.Class = c.ControllerNames[0]
	}
	loop := d.loop.Status()
	served := new(model.Model)
	if loop.Result != nil {
		served = loop.Result.Model
	}
	return controller.Translate(proxy, d.statusAt(loop), served)
}
