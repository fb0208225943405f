package daemon

import (
	"cmp"
	"context"
	"net"

	"headgate/api/admin"
	"headgate/api/nginxmetrics"
	"headgate/api/proxymetrics"
	"headgate/api/vipclient"
	"headgate/api/vipmetrics"
	"headgate/component"
	"headgate/config"
	"headgate/gateway/model"
)

func (rp *reporter) registerMetrics() {
	metrics := rp.telemetry.metrics
	metrics.Include(rp.serviceMetrics)
	metrics.IncludeForHost(rp.plane.vipMetrics)
	metrics.SetTranslator(rp.writeIngressNginxMetrics)
	rp.components.all.RegisterMetrics(metrics)
}

func localMetrics(h *component.Host) component.Component {
	c := component.Component{Name: "metrics", ShutdownStage: component.StopLast}
	if address := h.Config.Metrics.Listen; address != "" {
		serve := func(ctx context.Context, l net.Listener) error {
			h.Log.Info("metrics are served", "address", l.Addr().String())
			return h.Metrics.Serve(ctx, l)
		}
		c.Tasks = []component.Task{component.TCPServer{Key: "metrics.listen", Address: address, Serve: serve}.Task()}
	}
	return c
}

func (dp *dataPlane) vipMetrics(ctx context.Context) admin.Collector {
	ctx, cancel := context.WithTimeout(ctx, processTimeout)
	defer cancel()
	s, err := vipclient.FetchStatus(ctx, vipclient.PathsOf(dp.env.config))
	if err != nil {
		return nil
	}
	return vipmetrics.Collector(func() vipclient.Status { return s })
}

// writeIngressNginxMetrics repeats the metrics under the names of ingress-nginx, if metrics.ingressNginx is on.
// As far as the configuration allows, it derives the same controller labels that ingress-nginx would have used.
func (rp *reporter) writeIngressNginxMetrics(w *proxymetrics.Writer, proxy proxymetrics.Report) {
	c := rp.env.active.Load().config
	if !c.Metrics.IngressNginx {
		return
	}
	// The namespace of the ingress-nginx ConfigMap stands in for the controller's namespace. It is "" if no ConfigMap is configured.
	configMap, _ := config.ParseKey(c.Compat.IngressNginx.ConfigMap)
	controller := nginxmetrics.Controller{
		Namespace: cmp.Or(configMap.Namespace, "headgate"), Class: "k8s.io/ingress-nginx", Pod: rp.env.hostName(),
	}
	if !c.TakeOverIngressNginx && len(c.ControllerNames) > 0 {
		controller.Class = c.ControllerNames[0]
	}
	loop := rp.syncer.loop.Status()
	served := new(model.Model)
	if loop.Result != nil {
		served = rp.withKeptCertificates(loop.Result).Model
	}
	controller.Translate(w, proxy, rp.daemonStatusAt(loop), served)
}
