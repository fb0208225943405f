package daemon

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"headgate/api/admin"
	"headgate/sync/reconcile"
	"headgate/sync/telemetry/clients"
	"headgate/sync/telemetry/tracing"
	"headgate/sync/telemetry/traffic"
)

type telemetry struct {
	env   *environment
	plane *dataPlane

	metrics *admin.Metrics
	traffic traffic.Meter
	clients clients.Store
	traces  *tracing.Exporter
}

// newTelemetry does not call the two callbacks itself, so they need not work yet.
func newTelemetry(env *environment, plane *dataPlane, status func() admin.Status, loop func() reconcile.Status) *telemetry {
	tm := &telemetry{env: env, plane: plane, metrics: admin.NewMetrics(status)}
	tm.metrics.IncludeProxy(plane.control.Metrics)
	tm.openTracing(loop)
	return tm
}

func (tm *telemetry) meterTraffic(ctx context.Context) error {
	return tm.traffic.Run(ctx, traffic.Config{
		CountVIPs: func(ctx context.Context) (served, all int) {
			group := tm.plane.groupStatus(ctx)
			return group.CountVIPsOf(string(group.Host)), len(group.VIPs)
		},
		// The file keeps the statistics of the last hour across a restart of the daemon.
		File: filepath.Join(tm.env.config.RuntimeDir, "admin", "traffic.json"), Log: tm.env.log.With("component", "traffic"),
		FetchFailures: tm.plane.control.TakeFailures,
		FetchReport: func(ctx context.Context) ([]byte, error) {
			report, err := tm.takeTraffic(ctx)
			var samples []byte
			samplesErr := err
			if len(report) > 0 { // without requests there are no samples, so an idle host saves the call
				samples, samplesErr = tm.plane.control.TakeClientSamples(ctx)
			}
			tm.clients.Add(time.Now(), samples, samplesErr)
			return report, err
		},
	})
}

func (tm *telemetry) takeTraffic(ctx context.Context) ([]byte, error) {
	if !tm.env.active.Load().options.Settings.RequestMetrics {
		return nil, errors.New("requests are not counted: set metrics.requests to true, and metrics.listen to an address")
	}
	return tm.plane.control.TakeTraffic(ctx)
}
