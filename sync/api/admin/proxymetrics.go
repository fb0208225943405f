package admin

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

const (
	proxyPrefix = "headgate_proxy_"
	proxyUp     = proxyPrefix + "up"
	proxyUpHelp = "1 if the proxy reported its metrics for this scrape; otherwise only those of the daemon are included."
	// proxyTimeout is below the time that Prometheus gives a scrape by default (10 s).
	proxyTimeout = 6 * time.Second
)

// Follow adds the metrics of the proxy to each scrape. ask returns them in text exposition format 0.0.4. It must be called before Serve.
func (m *Metrics) Follow(ask func(context.Context) ([]byte, error)) { m.ask = ask }

// Collector is a set of metrics.
type Collector = prometheus.Collector

// Include has each scrape include the metrics that ask returns for it. It must be called before Serve.
func (m *Metrics) Include(ask func(context.Context) Collector) { m.included = append(m.included, ask) }

// answer serves one scrape.
func (m *Metrics) answer(w http.ResponseWriter, r *http.Request) {
	gatherers := prometheus.Gatherers{m.registry}
	for _, ask := range m.included {
		registry := prometheus.NewRegistry()
		registry.MustRegister(ask(r.Context()))
		gatherers = append(gatherers, registry)
	}
	if m.ask != nil {
		families := m.proxyFamilies(r.Context())
		m.exemplars.attach(families)
		gatherers = append(gatherers, prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { return families, nil }))
	}
	// What is wrong with one family must not hide the others.
	promhttp.HandlerFor(gatherers, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError, EnableOpenMetrics: m.exemplars.enabled()}).ServeHTTP(w, r)
}

// proxyFamilies returns the proxy's metrics. If it gives no valid answer, the result is only headgate_proxy_up.
func (m *Metrics) proxyFamilies(ctx context.Context) []*dto.MetricFamily {
	ctx, cancel := context.WithTimeout(ctx, proxyTimeout)
	defer cancel()
	text, err := m.ask(ctx)
	var families []*dto.MetricFamily
	if err == nil {
		families, err = parseProxy(text)
	}
	return append(families, upFamily(truth(err == nil)))
}

func upFamily(up float64) *dto.MetricFamily {
	name, help, kind := proxyUp, proxyUpHelp, dto.MetricType_GAUGE
	return &dto.MetricFamily{Name: &name, Help: &help, Type: &kind, Metric: []*dto.Metric{{Gauge: &dto.Gauge{Value: &up}}}}
}

// parseProxy parses the proxy's metrics, and refuses names without its prefix.
func parseProxy(text []byte) ([]*dto.MetricFamily, error) {
	parser := expfmt.NewTextParser(model.LegacyValidation)
	byName, err := parser.TextToMetricFamilies(bytes.NewReader(text))
	if err != nil {
		return nil, fmt.Errorf("read the proxy's metrics: %w", err)
	}
	families := make([]*dto.MetricFamily, 0, len(byName))
	for name, f := range byName {
		if !strings.HasPrefix(name, proxyPrefix) || name == proxyUp {
			return nil, fmt.Errorf("read the proxy's metrics: %q is not its own", name)
		}
		families = append(families, f)
	}
	return families, nil
}
