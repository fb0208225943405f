package nginx_test

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/textproto"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	prometheus "github.com/prometheus/common/model"

	"headgate/api/proxymetrics"
	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/lua"
	"headgate/test/kit/product"
)

// startProxyWithMetrics starts nginx with request metrics, a wildcard host, and a host with paths from two Ingresses.
func startProxyWithMetrics(t *testing.T, settings model.Settings) (*testProxy, *testBackend) {
	t.Helper()
	a := startBackend(t, "a")
	route := func(path, ingress string) *model.Route {
		r := newRoute(model.PathPrefix, path, "d/a/80")
		r.Source = model.Source{Kind: "Ingress", Namespace: "d", Name: ingress, Service: "a", Port: "80"}
		return r
	}
	settings.RequestMetrics = true
	p := startProxyWithModel(t, settings, model.Model{
		Upstreams: sorted.Of(newUpstream("d/a/80", a)),
		Hosts:     []*model.Host{newHost("*.wild.test", route("/", "wild")), newHost("a.test", route("/x", "one"), route("/y", "two"))},
	})
	return p, a
}

// metricsText fetches the proxy's compact metrics report, and converts it to the Prometheus text format as the daemon does.
func (p *testProxy) metricsText() string {
	p.t.Helper()
	response := p.mustCallControl(http.MethodGet, "/v1/metrics", nil, nil)
	report, err := proxymetrics.Parse([]byte(response.Body))
	if err != nil || response.Status != http.StatusOK {
		p.t.Fatalf("GET /v1/metrics: %d, %v\n%s", response.Status, err, response.Body)
	}
	var text strings.Builder
	w := proxymetrics.NewWriter(&text)
	report.Expand(w)
	w.Flush()
	return text.String() + string(report.Text) // report.Text is the part of the report that is already in the Prometheus format
}

func (p *testProxy) metrics() map[string]*dto.MetricFamily {
	p.t.Helper()
	parser := expfmt.NewTextParser(prometheus.LegacyValidation)
	families, err := parser.TextToMetricFamilies(strings.NewReader(p.metricsText()))
	product.Must(p.t, err)
	return families
}

// valuesByLabels returns the values of a metric. The keys are the sorted labels, such as "host=a.test,status=200". The value of a
// histogram is its number of observations.
func valuesByLabels(family *dto.MetricFamily) map[string]float64 {
	all := map[string]float64{}
	for _, m := range family.GetMetric() {
		var labels []string
		for _, l := range m.GetLabel() {
			labels = append(labels, l.GetName()+"="+l.GetValue())
		}
		slices.Sort(labels)
		name := strings.Join(labels, ",")
		switch family.GetType() {
		case dto.MetricType_COUNTER:
			all[name] = m.GetCounter().GetValue()
		case dto.MetricType_HISTOGRAM:
			all[name] = float64(m.GetHistogram().GetSampleCount())
		default:
			all[name] = m.GetGauge().GetValue()
		}
	}
	return all
}

func sumOfValues(f *dto.MetricFamily) float64 {
	sum := 0.0
	for _, v := range valuesByLabels(f) {
		sum += v
	}
	return sum
}

const requestsTotalMetric = "headgate_proxy_requests_total"

func (p *testProxy) awaitRequestCount(n int) map[string]*dto.MetricFamily {
	p.t.Helper()
	p.eventually(fmt.Sprintf("%d requests are counted", n), func() error {
		families := p.metrics()
		if got := sumOfValues(families[requestsTotalMetric]); got != float64(n) {
			return fmt.Errorf("%v: %v", got, valuesByLabels(families[requestsTotalMetric]))
		}
		return nil
	})
	p.awaitIdleWorkers() // a worker may have written only some of its counters
	return p.metrics()
}

// Each request is counted once, with the labels of the route that it matched. Clients must not be able to create new series: all
// unknown hosts share one series, and so do all unknown methods.
func TestMetrics(t *testing.T) {
	t.Parallel()
	p, _ := startProxyWithMetrics(t, defaultSettings())
	sent := 0
	send := func(times int, r testRequest) {
		for range times {
			p.send(r)
			sent++
		}
	}
	send(3, testRequest{host: "a.test", path: "/x"})
	for range 2 { // each request needs its own body reader
		send(1, testRequest{host: "a.test", path: "/y", method: http.MethodPost, body: strings.NewReader(strings.Repeat("b", 5000)), tls: true})
	}
	send(1, testRequest{host: "a.test", path: "/y", method: "BREW"})
	send(1, testRequest{host: "a.test", path: "/y", method: "BREWED"})
	send(1, testRequest{host: "a.test", path: "/nothing"})
	for i := range 20 {
		send(1, testRequest{host: fmt.Sprintf("h%d.wild.test", i), path: "/"})
		send(1, testRequest{host: fmt.Sprintf("h%d.unknown.test", i), path: "/"})
	}
	p.sendRaw("GET /a b HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n") // the space makes the request line malformed
	sent++
	families := p.awaitRequestCount(sent)
	want := map[string]float64{
		"host=a.test,ingress=d/one,kind=Ingress,method=GET,namespace=d,port=80,service=a,status=200":       3,
		"host=a.test,ingress=d/two,kind=Ingress,method=POST,namespace=d,port=80,service=a,status=200":      2,
		"host=a.test,ingress=d/two,kind=Ingress,method=OTHER,namespace=d,port=80,service=a,status=200":     2, // BREW and BREWED
		"host=a.test,ingress=,kind=,method=GET,namespace=,port=,service=,status=404":                       1, // the path without a route
		"host=*.wild.test,ingress=d/wild,kind=Ingress,method=GET,namespace=d,port=80,service=a,status=200": 20,
		"host=,ingress=,kind=,method=GET,namespace=,port=,service=,status=404":                             20, // the unknown hosts
		"host=,ingress=,kind=,method=OTHER,namespace=,port=,service=,status=400":                           1,  // the malformed request line
	}
	if got := valuesByLabels(families[requestsTotalMetric]); !maps.Equal(got, want) {
		t.Errorf("counted %v\nwant %v", got, want)
	}
	// The Ingress "two" has had four requests, two of them with a body of 5000 bytes. For the byte counters, the values below are lower
	// bounds. For the duration histograms, they are the exact number of requests.
	labelsOfIngressTwo := "host=a.test,ingress=d/two,kind=Ingress,namespace=d,port=80,service=a"
	for name, minimum := range map[string]float64{
		"headgate_proxy_received_bytes_total": 10_000, "headgate_proxy_sent_bytes_total": 1000,
		"headgate_proxy_request_duration_seconds": 4, "headgate_proxy_upstream_duration_seconds": 4,
	} {
		got := valuesByLabels(families[name])[labelsOfIngressTwo]
		isHistogram := strings.HasSuffix(name, "_duration_seconds")
		if got < minimum || (isHistogram && got != minimum) {
			t.Errorf("%s: %v", name, got)
		}
	}
	p.checkAgainstDocumentation(families)
}

// checkAgainstDocumentation checks that the help text, type and labels of each metric match its documentation in lua.Families. It also
// checks that the basic metrics are present, and that the output passes promlint.
func (p *testProxy) checkAgainstDocumentation(families map[string]*dto.MetricFamily) {
	p.t.Helper()
	documented := map[string]lua.Family{}
	for _, f := range lua.Families() {
		documented[f.Name] = f
	}
	for name, f := range families {
		doc := documented[name]
		if f.GetHelp() != doc.Help || strings.ToLower(f.GetType().String()) != doc.Kind {
			p.t.Errorf("%s is exported as %s %q, documented as %+v", name, f.GetType(), f.GetHelp(), doc)
		}
		for _, m := range f.GetMetric() {
			var labels []string
			for _, l := range m.GetLabel() {
				labels = append(labels, l.GetName())
			}
			slices.Sort(labels)
			documentedLabels := slices.Sorted(strings.SplitSeq(doc.Labels, ", "))
			if got := strings.Join(labels, ", "); got != strings.Join(documentedLabels, ", ") {
				p.t.Errorf("%s has the labels %q, documented are %q", name, got, doc.Labels)
			}
		}
	}
	for _, name := range []string{
		"headgate_proxy_connections", "headgate_proxy_websockets", "headgate_proxy_workers", "headgate_proxy_revision",
		"headgate_proxy_dict_capacity_bytes", "headgate_proxy_dict_free_bytes", "headgate_proxy_metrics_dropped_total",
		"headgate_proxy_upstream_peers",
	} {
		if len(families[name].GetMetric()) == 0 {
			p.t.Errorf("%s is not exported", name)
		}
	}
	if got := valuesByLabels(families["headgate_proxy_revision"])[""]; got != float64(p.revision) {
		p.t.Errorf("revision %v, want %d", got, p.revision)
	}
	problems, err := promlint.New(strings.NewReader(p.metricsText())).Lint()
	if err != nil || len(problems) > 0 {
		p.t.Errorf("promlint: %v %v", problems, err)
	}
}

func TestMetricsAreOff(t *testing.T) {
	t.Parallel()
	p, _ := startProxyWithHosts(t, defaultSettings(), newHost("a.test", newRoute(model.PathPrefix, "/", "d/a/80")))
	p.get("a.test", "/")
	if got := p.metrics()[requestsTotalMetric]; got != nil {
		t.Errorf("%v", valuesByLabels(got))
	}
}

// Counters must survive killed workers and reloads. A request that an old worker finishes after a reload counts too.
func TestCountersOutliveWorkers(t *testing.T) {
	t.Parallel()
	p, _ := startProxyWithMetrics(t, defaultSettings())
	// The backend of slow.test reports the arrival of its one request, and responds only when the test closes mayRespond.
	arrived, mayRespond := make(chan struct{}), make(chan struct{})
	peer := startRecordingBackend(t, nil, func(_ http.ResponseWriter, r *http.Request) {
		close(arrived)
		select {
		case <-mayRespond:
		case <-r.Context().Done():
		}
	})
	p.model.Upstreams = p.model.Upstreams.With(upstreamAt("d/slow/80", peer.address))
	p.model.Hosts = append(p.model.Hosts, newHost("slow.test", newRoute(model.PathPrefix, "/", "d/slow/80")))
	p.push()
	const batchSize = 20
	for range batchSize {
		p.get("a.test", "/x")
	}
	p.awaitRequestCount(batchSize)
	for _, pid := range p.workerPIDs() {
		p.killedPIDs = append(p.killedPIDs, pid) // nginx's alerts about these workers must not fail the test
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	p.eventually("other workers answer", func() error {
		_, err := p.callControl(http.MethodGet, "/v1/state", nil, nil)
		return err
	})
	p.awaitRequestCount(batchSize)
	for range batchSize {
		p.get("a.test", "/x")
	}
	p.awaitRequestCount(2 * batchSize)

	// Keep a request open during a reload, so that an old worker has to count it.
	ended := make(chan error, 1)
	go func() {
		_, err := p.trySend(t.Context(), testRequest{method: http.MethodGet, host: "slow.test", path: "/"})
		ended <- err
	}()
	select {
	case <-arrived:
	case err := <-ended:
		t.Fatalf("the request has ended without reaching the backend: %v", err)
	}
	slowHost := p.model.Hosts[len(p.model.Hosts)-1]
	slowHost.Routes[0].Profile = model.Profile{RequestUnbuffered: true} // an arbitrary change to nginx.conf
	p.reload()
	close(mayRespond)
	product.Must(t, <-ended)
	families := p.awaitRequestCount(2*batchSize + 1)
	p.eventually("the metrics no longer count the old workers", func() error {
		if n := sumOfValues(p.metrics()["headgate_proxy_workers"]); n != float64(p.model.Settings.WorkerProcesses) {
			return fmt.Errorf("%v workers", n)
		}
		return nil
	})
	if got := valuesByLabels(families["headgate_proxy_metrics_dropped_total"])[""]; got != 0 {
		t.Errorf("%v counts dropped", got)
	}
}

// A WebSocket appears in a gauge while it is open, and counts as one request with status 101.
func TestWebSocketMetrics(t *testing.T) {
	t.Parallel()
	p, _ := startProxyWithMetrics(t, defaultSettings())
	awaitOpenWebSockets := func(want float64) {
		t.Helper()
		p.eventually(fmt.Sprintf("%v tunnels", want), func() error {
			if got := sumOfValues(p.metrics()["headgate_proxy_websockets"]); got != want {
				return fmt.Errorf("%v", got)
			}
			return nil
		})
	}
	var conns []net.Conn
	for range 3 {
		conn, err := net.Dial("tcp", p.http.String())
		product.Must(t, err)
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(product.WaitTimeout))
		_, err = io.WriteString(conn, "GET /x HTTP/1.1\r\nHost: a.test\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n")
		product.Must(t, err)
		if res, err := http.ReadResponse(bufio.NewReader(conn), nil); err != nil || res.StatusCode != http.StatusSwitchingProtocols {
			t.Fatalf("%v, %v", res, err)
		}
		conns = append(conns, conn)
	}
	awaitOpenWebSockets(3)
	_ = conns[0].Close()
	awaitOpenWebSockets(2)
	// After a reload, the WebSockets stay with the old workers, and the gauge must still include them.
	p.model.Settings.HSTS.Preload = true // an arbitrary change of the settings
	p.reload()
	p.get("a.test", "/x")
	awaitOpenWebSockets(2)
	_ = conns[1].Close()
	_ = conns[2].Close()
	awaitOpenWebSockets(0)
	families := p.awaitRequestCount(4) // three WebSockets and the GET
	const webSocketLabels = "host=a.test,ingress=d/one,kind=Ingress,method=GET,namespace=d,port=80,service=a,status=101"
	if got := valuesByLabels(families[requestsTotalMetric])[webSocketLabels]; got != 3 {
		t.Errorf("%v requests of status 101", got)
	}
	if got := sumOfValues(families["headgate_proxy_request_duration_seconds"]); got != 1 {
		t.Errorf("%v durations are recorded, want 1, because WebSockets must not count", got)
	}
}

// A real request must not inherit the state of a simulated request, which `headgate explain` sends to nginx through a separate socket.
// That could happen, because the proxy stores a request's state under the request's memory address, and nginx reuses those addresses.
// Inherited state would show as a wrong number of open WebSockets.
func TestExplainRequestsLeaveNoStateBehind(t *testing.T) {
	t.Parallel()
	settings := defaultSettings()
	settings.WorkerProcesses = 1
	p, _ := startProxyWithMetrics(t, settings)
	sendRaw := func(network, address, text string) net.Conn {
		t.Helper()
		conn, err := net.Dial(network, address)
		product.Must(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		_ = conn.SetDeadline(time.Now().Add(product.WaitTimeout))
		if _, err := io.WriteString(conn, text); err != nil {
			t.Fatal(err)
		}
		if _, err := http.ReadResponse(bufio.NewReader(conn), nil); err != nil {
			t.Fatal(err)
		}
		return conn
	}
	const upgrade = "Upgrade: websocket\r\nConnection: Upgrade\r\n\r\n"
	for range 3 {
		sendRaw("tcp", p.http.String(), "GET /x HTTP/1.1\r\nHost: a.test\r\n"+upgrade)
	}
	// Three WebSockets are open. Send simulated requests, and then real upgrade requests for an unknown host. Neither kind opens a WebSocket,
	// so the number must stay at 3.
	const times = 10
	for range times {
		// The explain socket expects a PROXY protocol header with the simulated client's address.
		_ = sendRaw("unix", p.layout.ExplainSocket(model.HTTP),
			"PROXY TCP4 127.0.0.1 127.0.0.1 4000 80\r\nGET /x HTTP/1.1\r\nHost: a.test\r\n\r\n").Close()
	}
	for range times {
		_ = sendRaw("tcp", p.http.String(), "GET /x HTTP/1.1\r\nHost: nobody.test\r\n"+upgrade).Close()
	}
	p.awaitRequestCount(times) // only the requests for the unknown host; an open WebSocket is not counted until it closes
	if got := sumOfValues(p.metrics()["headgate_proxy_websockets"]); got != 3 {
		t.Errorf("%v tunnels, want 3", got)
	}
}

// A worker must send the metrics of 10,000 hosts in small chunks, so that it can serve requests in between. The work per chunk is
// checked in lua/spec/telemetry/metrics_spec.lua, and bench-scale measures its duration.
func TestScrapeOfManyHosts_Integration(t *testing.T) {
	t.Parallel()
	settings := defaultSettings()
	settings.WorkerProcesses, settings.StateMemoryBytes = 1, 64<<20
	p, _ := startProxyWithMetrics(t, settings)
	const hosts = 10_000
	name := func(i int) string { return fmt.Sprintf("h%05d.many.test", i) }
	for i := range hosts {
		p.model.Hosts = append(p.model.Hosts, newHost(model.HostName(name(i)), newRoute(model.PathPrefix, "/", "d/a/80")))
	}
	slices.SortFunc(p.model.Hosts, func(a, b *model.Host) int { return strings.Compare(string(a.Name), string(b.Name)) })
	p.push()
	// Send one request to each host, so that each host has metrics.
	for i := 0; i < hosts; i += requestsPerConnection {
		p.sendBatch(min(requestsPerConnection, hosts-i), func(k int) string { return name(i + k) })
	}
	p.eventually("the metrics list all hosts", func() error {
		response := p.mustCallControl(http.MethodGet, "/v1/metrics", nil, nil)
		if n := strings.Count(response.Body, "#route/2\t"); n < hosts { // the compact report has one such line for each route
			return fmt.Errorf("%d hosts", n)
		}
		// The report's last line must say that no count was dropped.
		if !strings.HasSuffix(response.Body, "\nheadgate_proxy_metrics_dropped_total 0\n") {
			return fmt.Errorf("...%s", response.Body[len(response.Body)-200:])
		}
		t.Logf("%d bytes", len(response.Body))
		return nil
	})
	totalBytes, chunks, largest := p.measureChunks("/v1/metrics")
	t.Logf("%d bytes in %d pieces of at most %d", totalBytes, chunks, largest)
	if limit := totalBytes / 50; largest > limit { // no chunk may have more than 2% of the report
		t.Errorf("a piece of %d bytes, want at most %d", largest, limit)
	}
}

func (p *testProxy) measureChunks(path string) (totalBytes, count, largest int) {
	p.t.Helper()
	conn, err := net.Dial("unix", p.layout.ControlSocket)
	product.Must(p.t, err)
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(product.WaitTimeout))
	if _, err := fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: control\r\nConnection: close\r\n\r\n", path); err != nil {
		p.t.Fatal(err)
	}
	r := bufio.NewReader(conn)
	statusLine, err := textproto.NewReader(r).ReadLine()
	if err != nil || !strings.HasSuffix(statusLine, " 200 OK") {
		p.t.Fatalf("%q, %v", statusLine, err)
	}
	if fields, err := textproto.NewReader(r).ReadMIMEHeader(); err != nil || fields.Get("Transfer-Encoding") != "chunked" {
		p.t.Fatalf("%v, %v", fields, err)
	}
	for {
		var size int
		if _, err := fmt.Fscanf(r, "%x\r\n", &size); err != nil {
			p.t.Fatal(err)
		}
		if _, err := r.Discard(size + len("\r\n")); err != nil {
			p.t.Fatal(err)
		}
		if size == 0 {
			return totalBytes, count, largest
		}
		totalBytes += size
		count++
		largest = max(largest, size)
	}
}

// requestsPerConnection stays below nginx's keepalive_requests, so that nginx keeps the connection open.
const requestsPerConnection = 500

func (p *testProxy) sendBatch(n int, host func(int) string) {
	p.t.Helper()
	conn, err := net.Dial("tcp", p.http.String())
	product.Must(p.t, err)
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(product.WaitTimeout))
	r := bufio.NewReader(conn)
	for i := range n {
		if _, err := fmt.Fprintf(conn, "HEAD / HTTP/1.1\r\nHost: %s\r\n\r\n", host(i)); err != nil {
			p.t.Fatal(err)
		}
		res, err := http.ReadResponse(r, &http.Request{Method: http.MethodHead})
		if err != nil || res.StatusCode != http.StatusOK {
			p.t.Fatalf("request %d: %v, %v", i, res, err)
		}
	}
}
