package vipd

import (
	"context"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"headgate/sync/api/vipclient"
	"headgate/sync/api/vipmetrics"
	"headgate/sync/host/socket"
)

func registry(status func() vipclient.Status) *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(vipmetrics.Collector(status), collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return r
}

func (p *Process) serveMetrics(ctx context.Context) error {
	if p.metrics == nil {
		<-ctx.Done()
		return nil
	}
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry(p.status), promhttp.HandlerOpts{}))
	return socket.Serve(ctx, p.metrics, mux)
}
