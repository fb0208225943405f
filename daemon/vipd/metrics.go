package vipd

import (
	"context"
	"net"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"headgate/api/vipclient"
	"headgate/api/vipmetrics"
	"headgate/component"
	"headgate/internal/socket"
)

func newMetricsRegistry(status func() vipclient.Status) *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(vipmetrics.Collector(status), collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return r
}

// prepareMetrics sets up the Prometheus endpoint of the VIP process. It runs as a supervised component, so that a port that is in use
// is retried instead of stopping the process.
func (p *Process) prepareMetrics() {
	if p.config.VIP.MetricsListen == "" {
		return
	}
	port := component.TCPServer{
		Key:     "vip.metricsListen", // the setting that error messages name
		Address: p.config.VIP.MetricsListen,
		Process: "headgate-vip", // the process that the user must restart after changing that setting
		Serve: func(ctx context.Context, listener net.Listener) error {
			mux := http.NewServeMux()
			mux.Handle("GET /metrics", promhttp.HandlerFor(newMetricsRegistry(p.status), promhttp.HandlerOpts{}))
			return socket.Serve(ctx, listener, mux)
		},
	}
	p.metrics = component.NewSet(p.log, component.Component{
		Name: "metrics", Tasks: []component.Task{port.Task()}, ShutdownStage: component.StopLast,
	})
}

// serveMetrics runs the Prometheus endpoint, if one is configured, and blocks until ctx ends.
func (p *Process) serveMetrics(ctx context.Context) error {
	if p.metrics == nil {
		<-ctx.Done()
		return nil
	}
	p.metrics.Start(ctx)
	// A component.Set groups its components by their stage in the shutdown order. This set uses only the stage StopLast.
	runUntilDone := p.metrics.Runner(component.StopLast)
	return runUntilDone(ctx)
}

// metricsProblems says why the metrics port is closed, for `headgate vip status`.
func (p *Process) metricsProblems() (problems []string) {
	if p.metrics == nil {
		return nil
	}
	for _, failure := range p.metrics.Failures() {
		problems = append(problems, "the metrics port cannot be opened and is being retried: "+failure.Error)
	}
	return problems
}
