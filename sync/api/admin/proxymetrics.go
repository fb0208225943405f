package admin

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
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
	// maxParsedBytes are the metrics of about 4,000 routes. To parse and encode those of 20,000 takes longer than a scrape may.
	maxParsedBytes = 16 << 20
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
		families, unparsed := m.proxyFamilies(r.Context())
		m.exemplars.attach(families)
		gatherers = append(gatherers, prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { return families, nil }))
		if unparsed != nil {
			passOn(w, r, gatherers, unparsed)
			return
		}
	}
	// What is wrong with one family must not hide the others.
	promhttp.HandlerFor(gatherers, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError, EnableOpenMetrics: m.exemplars.enabled()}).ServeHTTP(w, r)
}

// passOn answers in the text format, with the proxy's text behind the daemon's metrics.
func passOn(w http.ResponseWriter, r *http.Request, daemon prometheus.Gatherer, text []byte) {
	w.Header().Set("Content-Type", string(expfmt.NewFormat(expfmt.TypeTextPlain)))
	out := io.Writer(w)
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		w.Header().Set("Content-Encoding", "gzip")
		packed, _ := gzip.NewWriterLevel(w, gzip.BestSpeed) // the level is valid
		defer func() { _ = packed.Close() }()
		out = packed
	}
	// What is wrong with one family must not hide the others, and a write fails only if the client has gone.
	families, _ := daemon.Gather()
	for _, f := range families {
		_, _ = expfmt.MetricFamilyToText(out, f)
	}
	_, _ = out.Write(text)
}

// proxyFamilies returns the proxy's metrics. If it gives no valid answer, the result is only headgate_proxy_up. A large answer is
// returned unparsed, beside that one.
func (m *Metrics) proxyFamilies(ctx context.Context) (families []*dto.MetricFamily, unparsed []byte) {
	ctx, cancel := context.WithTimeout(ctx, proxyTimeout)
	defer cancel()
	text, err := m.ask(ctx)
	switch {
	case err != nil:
	case len(text) > maxParsedBytes:
		unparsed = text
	default:
		families, err = parseProxy(text)
	}
	return append(families, upFamily(truth(err == nil))), unparsed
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
