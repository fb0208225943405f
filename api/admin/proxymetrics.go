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

// A scrape combines the daemon's metrics with a report from the proxy (nginx). The report has two parts:
//
//   - The counters of routes and upstreams, with one compact line for each. The daemon expands a route's line into about 30 series.
//   - All other metrics (Report.Text), which are already in Prometheus's text format.
//
// The daemon responds in one of two ways. If the scraper asks for the text format, the daemon streams the series, which needs little
// memory. For protobuf and OpenMetrics, it must first parse all series into metric families.

const (
	proxyPrefix = proxymetrics.Prefix
	proxyUpName = proxyPrefix + "up"
	proxyUpHelp = "1 if the proxy reported its metrics for this scrape; otherwise only those of the daemon are included."
	// proxyTimeout is below Prometheus's default scrape timeout of 10 s.
	proxyTimeout = 5 * time.Second
	// maxParsedBytes is the largest metrics text that is parsed, which is enough for about 4,000 routes. Larger text is passed on
	// unparsed, because parsing and encoding the metrics of 20,000 routes would exceed the scrape timeout.
	maxParsedBytes = 19 << 20
)

// Call IncludeProxy before Serve.
func (m *Metrics) IncludeProxy(fetch func(context.Context) ([]byte, error)) {
	m.fetchProxyMetrics = fetch
}

// Collector is a set of metrics.
type Collector = prometheus.Collector

// Include must be called before Serve. collect is called on each scrape, and may return nil.
func (m *Metrics) Include(collect func(context.Context) Collector) {
	m.extraCollectors = append(m.extraCollectors, collect)
}

// IncludeForHost is like Include, for metrics that another process also serves on its own port. Only ServeHostScrape includes them, so
// that a Prometheus that scrapes both processes does not count them twice.
func (m *Metrics) IncludeForHost(collect func(context.Context) Collector) {
	m.hostOnlyCollectors = append(m.hostOnlyCollectors, collect)
}

// Translator writes the proxy's metrics a second time, under other names, such as those of ingress-nginx.
// The report is empty if the proxy gave none.
type Translator func(*proxymetrics.Writer, proxymetrics.Report)

// SetTranslator must be called before Serve.
func (m *Metrics) SetTranslator(translate Translator) { m.translate = translate }

func (m *Metrics) serveDaemonScrape(w http.ResponseWriter, r *http.Request) {
	m.serveScrape(w, r, m.extraCollectors)
}

func (m *Metrics) ServeHostScrape(w http.ResponseWriter, r *http.Request) {
	m.serveScrape(w, r, slices.Concat(m.extraCollectors, m.hostOnlyCollectors))
}

func (m *Metrics) serveScrape(w http.ResponseWriter, r *http.Request, extraCollectors []func(context.Context) Collector) {
	gatherers, report := m.queryAllProcesses(r.Context(), extraCollectors)
	if m.wantsTextFormat(r) {
		m.streamText(w, r, gatherers, report)
		return
	}
	expanded, ok := m.expandToFamilies(report)
	if !ok {
		m.streamText(w, r, gatherers, report)
		return
	}
	m.exemplars.attach(expanded)
	gatherers = append(gatherers, staticGatherer(expanded, nil))
	options := promhttp.HandlerOpts{
		ErrorHandling:     promhttp.ContinueOnError, // An invalid metric family must not hide the other families.
		EnableOpenMetrics: m.exemplars.enabled(),
	}
	promhttp.HandlerFor(gatherers, options).ServeHTTP(w, r)
}

// The queries run concurrently, or the timeouts of several hung processes would add up and exceed the scrape timeout.
func (m *Metrics) queryAllProcesses(
	ctx context.Context, extraCollectors []func(context.Context) Collector,
) (prometheus.Gatherers, proxymetrics.Report) {
	var queries sync.WaitGroup
	var daemonGatherer prometheus.Gatherer
	queries.Go(func() { daemonGatherer = staticGatherer(m.registry.Gather()) })
	extras := make(prometheus.Gatherers, len(extraCollectors))
	for i, collect := range extraCollectors {
		queries.Go(func() {
			registry := prometheus.NewRegistry()
			if collector := collect(ctx); collector != nil {
				registry.MustRegister(collector)
			}
			extras[i] = registry
		})
	}
	proxyFamilies, report := m.queryProxy(ctx)
	queries.Wait()

	gatherers := append(prometheus.Gatherers{daemonGatherer}, extras...)
	return append(gatherers, staticGatherer(proxyFamilies, nil)), report
}

// The daemon offers OpenMetrics only while it has exemplars (links to sample traces) enabled, which the text format cannot carry.
func (m *Metrics) wantsTextFormat(r *http.Request) bool {
	offered := expfmt.DefaultAcceptedFormats()
	if m.exemplars.enabled() {
		offered = expfmt.DefaultOpenMetricsAcceptedFormats()
	}
	return expfmt.NegotiateAccept(r.Header, offered...).FormatType() == expfmt.TypeTextPlain
}

func staticGatherer(families []*dto.MetricFamily, err error) prometheus.GathererFunc {
	return func() ([]*dto.MetricFamily, error) { return families, err }
}

// acceptsGzip reads an Accept-Encoding header, in which "gzip;q=0" is a refusal.
func acceptsGzip(header string) bool {
	for entry := range strings.SplitSeq(strings.ReplaceAll(header, " ", ""), ",") {
		if coding, weight, hasWeight := strings.Cut(entry, ";q="); coding == "gzip" {
			hasZeroWeight := hasWeight && strings.Trim(weight, "0.") == ""
			return !hasZeroWeight
		}
	}
	return false
}

// streamText never holds the series of all routes in memory at once.
func (m *Metrics) streamText(w http.ResponseWriter, r *http.Request, gatherer prometheus.Gatherer, report proxymetrics.Report) {
	w.Header().Set("Content-Type", string(expfmt.NewFormat(expfmt.TypeTextPlain)))
	buffered := bufio.NewWriterSize(w, 64<<10) // net/http would make a system call for every 4 KiB
	defer func() { _ = buffered.Flush() }()
	out := io.Writer(buffered)
	if acceptsGzip(r.Header.Get("Accept-Encoding")) {
		w.Header().Set("Content-Encoding", "gzip")
		// This gzip is not the standard library's, with which compression took 40 % of the time of a large scrape.
		compressor, _ := gzip.NewWriterLevel(buffered, gzip.BestSpeed) // the level is valid
		defer func() { _ = compressor.Close() }()
		out = compressor
	}
	// Errors are ignored: an invalid metric family must not hide the others, and a write fails only if the client is gone.
	families, _ := gatherer.Gather()
	for _, f := range families {
		_, _ = expfmt.MetricFamilyToText(out, f)
	}
	m.expandReport(out, report)
}

func (m *Metrics) expandReport(out io.Writer, report proxymetrics.Report) {
	// report.Text is normally parsed, and then sent together with the daemon's own metrics. If it was too large to parse, send it here.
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

// expandToFamilies expands the report and parses the result, which the Prometheus library needs for protobuf and OpenMetrics.
func (m *Metrics) expandToFamilies(report proxymetrics.Report) ([]*dto.MetricFamily, bool) {
	// The first pass only counts the bytes, so that an oversized report is never held in memory.
	var size byteCounter
	m.expandReport(&size, report)
	if size > maxParsedBytes {
		return nil, false
	}
	text := bytes.NewBuffer(make([]byte, 0, size))
	m.expandReport(text, report)
	const anyPrefix = "" // The translator's names have a prefix of their own.
	families, err := parseFamilies(text.Bytes(), anyPrefix)
	return families, err == nil
}

type byteCounter int

func (c *byteCounter) Write(text []byte) (int, error) {
	*c += byteCounter(len(text))
	return len(text), nil
}

func (m *Metrics) queryProxy(ctx context.Context) ([]*dto.MetricFamily, proxymetrics.Report) {
	if m.fetchProxyMetrics == nil {
		return nil, proxymetrics.Report{}
	}
	families, report, err := m.fetchProxyReport(ctx)
	if err != nil {
		return []*dto.MetricFamily{proxyUpFamily(0)}, proxymetrics.Report{}
	}
	return append(families, proxyUpFamily(1)), report
}

func (m *Metrics) fetchProxyReport(ctx context.Context) ([]*dto.MetricFamily, proxymetrics.Report, error) {
	ctx, cancel := context.WithTimeout(ctx, proxyTimeout)
	defer cancel()
	response, err := m.fetchProxyMetrics(ctx)
	if err != nil {
		return nil, proxymetrics.Report{}, err
	}
	report, err := proxymetrics.Parse(response)
	if err != nil {
		return nil, proxymetrics.Report{}, err
	}
	if len(report.Text) > maxParsedBytes {
		return nil, report, nil
	}
	families, err := parseFamilies(report.Text, proxyPrefix)
	return families, report, err
}

func proxyUpMetric() metric.Table[float64] {
	return metric.Table[float64]{metric.Gauge(proxyUpName, proxyUpHelp, func(up float64) float64 { return up })}
}

func proxyUpFamily(up float64) *dto.MetricFamily {
	registry := prometheus.NewRegistry()
	registry.MustRegister(proxyUpMetric().Collector(func() float64 { return up }))
	families, _ := registry.Gather() // a single gauge without labels is always valid
	return families[0]
}

func parseFamilies(text []byte, prefix string) ([]*dto.MetricFamily, error) {
	parser := expfmt.NewTextParser(model.LegacyValidation)
	byName, err := parser.TextToMetricFamilies(bytes.NewReader(text))
	if err != nil {
		return nil, fmt.Errorf("read the proxy's metrics: %w", err)
	}
	families := make([]*dto.MetricFamily, 0, len(byName))
	for name, f := range byName {
		if !strings.HasPrefix(name, prefix) || name == proxyUpName {
			return nil, fmt.Errorf("read the proxy's metrics: %q is not a metric that the proxy may report", name)
		}
		families = append(families, f)
	}
	return families, nil
}
