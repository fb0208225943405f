package admin

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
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

// Include has each scrape include the metrics that ask returns for it; nil means none. It must be called before Serve.
func (m *Metrics) Include(ask func(context.Context) Collector) { m.included = append(m.included, ask) }

// IncludeForHost is Include for metrics that another process also serves itself. Only AnswerForHost has them, so that a Prometheus
// that scrapes both processes counts nothing twice.
func (m *Metrics) IncludeForHost(ask func(context.Context) Collector) {
	m.ofHost = append(m.ofHost, ask)
}

// Translate has each scrape include what translate makes of the proxy's metrics, which are nil if it gave none. Both are in the text
// format. It must be called before Serve.
func (m *Metrics) Translate(translate func(proxy []byte) []byte) { m.translate = translate }

// answer serves one scrape of the daemon and the proxy.
func (m *Metrics) answer(w http.ResponseWriter, r *http.Request) { m.answerWith(w, r, m.included) }

// AnswerForHost serves one scrape of all units of the host.
func (m *Metrics) AnswerForHost(w http.ResponseWriter, r *http.Request) {
	m.answerWith(w, r, slices.Concat(m.included, m.ofHost))
}

// answerWith asks all processes at the same time: the waits for those that hang must not add up to the time-out of the scrape.
func (m *Metrics) answerWith(w http.ResponseWriter, r *http.Request, included []func(context.Context) Collector) {
	ctx := r.Context()
	gatherers := make(prometheus.Gatherers, 1+len(included))
	var asking sync.WaitGroup
	asking.Go(func() { gatherers[0] = gathered(m.registry.Gather()) })
	for i, ask := range included {
		asking.Go(func() {
			registry := prometheus.NewRegistry()
			if c := ask(ctx); c != nil {
				registry.MustRegister(c)
			}
			gatherers[1+i] = registry
		})
	}
	families, unparsed := m.proxyFamilies(ctx)
	m.exemplars.attach(families)
	asking.Wait()
	gatherers = append(gatherers, gathered(families, nil))
	if unparsed != nil {
		passOn(w, r, gatherers, unparsed)
		return
	}
	// What is wrong with one family must not hide the others.
	promhttp.HandlerFor(gatherers, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError, EnableOpenMetrics: m.exemplars.enabled()}).ServeHTTP(w, r)
}

func gathered(families []*dto.MetricFamily, err error) prometheus.GathererFunc {
	return func() ([]*dto.MetricFamily, error) { return families, err }
}

// passOn answers in the text format, with the unparsed texts behind the daemon's metrics.
func passOn(w http.ResponseWriter, r *http.Request, daemon prometheus.Gatherer, texts [][]byte) {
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
	for _, text := range texts {
		_, _ = out.Write(text)
	}
}

// proxyFamilies returns the proxy's metrics and their translation. If it gives no valid answer, headgate_proxy_up is 0. A large answer
// is returned unparsed, beside that metric.
func (m *Metrics) proxyFamilies(ctx context.Context) (families []*dto.MetricFamily, unparsed [][]byte) {
	if m.ask == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, proxyTimeout)
	defer cancel()
	text, err := m.ask(ctx)
	if err != nil {
		text = nil
	}
	var translated []byte
	if m.translate != nil {
		translated = m.translate(text)
	}
	if len(text)+len(translated) > maxParsedBytes {
		return []*dto.MetricFamily{upFamily(truth(err == nil))}, [][]byte{text, translated}
	}
	if err == nil {
		families, err = parse(text, proxyPrefix)
	}
	more, _ := parse(translated, "") // it is invalid only if the proxy's text is
	return append(append(families, more...), upFamily(truth(err == nil))), nil
}

func upFamily(up float64) *dto.MetricFamily {
	name := proxyUp
	help := proxyUpHelp
	kind := dto.MetricType_GAUGE
	return &dto.MetricFamily{Name: &name, Help: &help, Type: &kind, Metric: []*dto.Metric{{Gauge: &dto.Gauge{Value: &up}}}}
}

// parse parses the proxy's metrics, and refuses names without the prefix.
func parse(text []byte, prefix string) ([]*dto.MetricFamily, error) {
	parser := expfmt.NewTextParser(model.LegacyValidation)
	byName, err := parser.TextToMetricFamilies(bytes.NewReader(text))
	if err != nil {
		return nil, fmt.Errorf("read the proxy's metrics: %w", err)
	}
	families := make([]*dto.MetricFamily, 0, len(byName))
	for name, f := range byName {
		if !strings.HasPrefix(name, prefix) || name == proxyUp {
			return nil, fmt.Errorf("read the proxy's metrics: %q is not its own", name)
		}
		families = append(families, f)
	}
	return families, nil
}
