package daemon

import (
	"headgate/api/admin"
	"headgate/config"
	"headgate/gateway/model"
	"headgate/sync/telemetry/tracing"
	"headgate/sync/telemetry/traffic"
)

func (d *daemon) openTracing() {
	settings := func() config.Tracing {
		t := d.inForce.Load().config.Tracing
		if d.private {
			t.Endpoint = ""
		}
		return t
	}
	d.traces = tracing.New(tracing.Config{
		Settings: settings, Take: d.control.TakeTraces, Host: d.hostName(), Version: d.base.Version, Log: d.log.With("component", "tracing"),
		Model: func() *model.Model {
			if r := d.loop.Status().Result; r != nil {
				return r.Model
			}
			return nil
		},
	})
	d.metrics.Link(admin.Exemplars{
		Enabled: func() bool { t := settings(); return t.Endpoint != "" && t.Exemplars },
		Find: func(l map[string]string, bucket int) (admin.Exemplar, bool) {
			route := traffic.RouteKey{Host: l["host"], Kind: l["kind"], Object: l["ingress"], Service: l["service"], Port: l["port"]}
			e, found := d.traces.Exemplar(route, bucket)
			return admin.Exemplar(e), found
		},
	})
}
