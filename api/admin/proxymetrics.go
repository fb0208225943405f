package admin

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/klauspost/compress/gzip"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"headgate/api/proxymetrics"
	"headgate/internal/metric"
)

const (
	proxyPrefix = proxymetrics.Prefix
	proxyUp     = proxyPrefix + "up"
	proxyUpHelp = "1 if the proxy reported its metrics for this scrape; otherwise only those of the daemon are included."
	// proxyTimeout is below the 10 s that Prometheus gives a scrape by default. The client of the control socket has the same limit.
	proxyTimeout = 5 * time.Second
	// maxParsedBytes are the metrics of about 4,000 routes. To parse and encode those of 20,000 takes longer than a scrape may.
	maxParsedBytes = 16 << 20
)

// Follow adds the metrics of the proxy to each scrape. ask returns what proxymetrics.Parse reads. It must be called before Serve.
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

// Translator writes the proxy's metrics a second time, under other names. The report is empty if the proxy gave none.
type Translator func(*proxymetrics.Writer, proxymetrics.Report)

// Translate has each scrape include what translate writes. It must be called before Serve.
func (m *Metrics) Translate(translate Translator) { m.translate = translate }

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
	families, report := m.askProxy(ctx)
	asking.Wait()
	gatherers = append(gatherers, gathered(families, nil))
	if !m.wantsTextFormat(r) {
		if expanded, ok := m.expandToFamilies(report); ok {
			m.exemplars.attach(expanded)
			// What is wrong with one family must not hide the others.
			options := promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError, EnableOpenMetrics: m.exemplars.enabled()}
			promhttp.HandlerFor(append(gatherers, gathered(expanded, nil)), options).ServeHTTP(w, r)
			return
		}
	}
	m.streamText(w, r, gatherers, report)
}

// wantsTextFormat is false if the scraper prefers protobuf, or OpenMetrics while there are exemplars.
func (m *Metrics) wantsTextFormat(r *http.Request) bool {
	formats := expfmt.DefaultAcceptedFormats()
	if m.exemplars.enabled() {
		formats = expfmt.DefaultOpenMetricsAcceptedFormats()
	}
	return expfmt.NegotiateAccept(r.Header, formats...).FormatType() == expfmt.TypeTextPlain
}

func gathered(families []*dto.MetricFamily, err error) prometheus.GathererFunc {
	return func() ([]*dto.MetricFamily, error) { return families, err }
}

// acceptsGzip reads an Accept-Encoding header, in which "gzip;q=0" is a refusal.
func acceptsGzip(header string) bool {
	for entry := range strings.SplitSeq(strings.ReplaceAll(header, " ", ""), ",") {
		if coding, weight, hasWeight := strings.Cut(entry, ";q="); coding == "gzip" {
			return !hasWeight || strings.Trim(weight, "0.") != ""
		}
	}
	return false
}

// streamText responds in the text format. The series of routes are written as they are expanded, and are never in memory together.
func (m *Metrics) streamText(w http.ResponseWriter, r *http.Request, daemon prometheus.Gatherer, report proxymetrics.Report) {
	w.Header().Set("Content-Type", string(expfmt.NewFormat(expfmt.TypeTextPlain)))
	buffered := bufio.NewWriterSize(w, 64<<10) // net/http would make a system call for every 4 KiB
	defer func() { _ = buffered.Flush() }()
	out := io.Writer(buffered)
	if acceptsGzip(r.Header.Get("Accept-Encoding")) {
		w.Header().Set("Content-Encoding", "gzip")
		// With the standard library's gzip, compression took 40 % of a large scrape.
		packed, _ := gzip.NewWriterLevel(buffered, gzip.BestSpeed) // the level is valid
		defer func() { _ = packed.Close() }()
		out = packed
	}
	// What is wrong with one family must not hide the others, and a write fails only if the client has gone.
	families, _ := daemon.Gather()
	for _, f := range families {
		_, _ = expfmt.MetricFamilyToText(out, f)
	}
	m.expand(out, report)
}

// expand writes the text that was too large to parse, the series of routes and upstreams, and the translation.
func (m *Metrics) expand(out io.Writer, report proxymetrics.Report) {
	if len(report.Text) > maxParsedBytes {
		_, _ = out.Write(report.Text)
	}
	samples := proxymetrics.NewWriter(out)
	report.Expand(samples)
	if m.translate != nil {
		m.translate(samples, report)
	}
	samples.Flush()
}

// expandToFamilies is for the formats that only Prometheus's library can encode. It reports false if the site is too large for that.
func (m *Metrics) expandToFamilies(report proxymetrics.Report) ([]*dto.MetricFamily, bool) {
	var size byteCounter
	if m.expand(&size, report); size > maxParsedBytes {
		return nil, false
	}
	text := bytes.NewBuffer(make([]byte, 0, size))
	m.expand(text, report)
	families, err := parse(text.Bytes(), "")
	return families, err == nil
}

type byteCounter int

func (c *byteCounter) Write(text []byte) (int, error) {
	*c += byteCounter(len(text))
	return len(text), nil
}

// askProxy returns the proxy's report, and the families of its text with headgate_proxy_up. That metric is 0, and the report is empty,
// if the proxy gives no valid response.
func (m *Metrics) askProxy(ctx context.Context) (families []*dto.MetricFamily, report proxymetrics.Report) {
	if m.ask == nil {
		return nil, report
	}
	ctx, cancel := context.WithTimeout(ctx, proxyTimeout)
	defer cancel()
	response, err := m.ask(ctx)
	if err == nil {
		report, err = proxymetrics.Parse(response)
	}
	if err == nil && len(report.Text) <= maxParsedBytes {
		families, err = parse(report.Text, proxyPrefix)
	}
	if err != nil {
		return []*dto.MetricFamily{upFamily(0)}, proxymetrics.Report{}
	}
	return append(families, upFamily(1)), report
}

func proxyUpMetric() metric.Table[float64] {
	return metric.Table[float64]{metric.Gauge(proxyUp, proxyUpHelp, func(up float64) float64 { return up })}
}

// upFamily returns headgate_proxy_up in the same form as the metrics that are parsed from the proxy's response.
func upFamily(up float64) *dto.MetricFamily {
	registry := prometheus.NewRegistry()
	registry.MustRegister(proxyUpMetric().Collector(func() float64 { return up }))
	families, _ := registry.Gather() // a single gauge without labels is always valid
	return families[0]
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
