package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/bench/figure"
)

// wrk's output ends with "DONE requests errors p50 p99", with the latencies in microseconds.
func TestParseWrkOutput(t *testing.T) {
	for _, c := range []struct {
		name, out string
		want      loadResult
		wantErr   string
	}{
		{
			name: "good", out: "Running 1s test\nDONE 12345 0 350 4210\n",
			want: loadResult{requests: 12345, p50: 350 * time.Microsecond, p99: 4210 * time.Microsecond},
		},
		{name: "failed requests", out: "DONE 10 3 1 1\n", wantErr: "3 of 10"},
		{name: "no DONE line", out: "unable to connect\n", wantErr: "unable to connect"},
		{name: "too few fields", out: "DONE 1 0\n", wantErr: "said nothing"},
		{name: "no number", out: "DONE 1 0 x 2\n", wantErr: "invalid syntax"},
	} {
		got, err := parseWrkOutput(c.out)
		if got != c.want {
			t.Errorf("%s: got %+v, want %+v", c.name, got, c.want)
		}
		if c.wantErr == "" {
			if err != nil {
				t.Errorf("%s: unexpected error: %v", c.name, err)
			}
		} else if err == nil || !strings.Contains(err.Error(), c.wantErr) {
			t.Errorf("%s: got the error %v, want %q", c.name, err, c.wantErr)
		}
	}
}

// The requests that two proxies forward must compare equal despite header order, case, request ID and port.
// A missing header or another value must still be detected.
func TestNormalizeRequest(t *testing.T) {
	nginx := "GET /headers HTTP/1.1\r\nHost: h0.test\r\nX-Request-ID: 0123456789abcdef0123456789abcdef\r\nX-Forwarded-Port: 8000\r\n" +
		"X-Real-IP: 127.0.0.1\r\n\r\n"
	other := "GET /headers HTTP/1.1\r\nx-real-ip: 127.0.0.1\r\nhost: h0.test\r\nx-request-id: 01234567-89ab-cdef-0123-456789abcdef\r\n" +
		"x-forwarded-port: 8001\r\n\r\n"
	if a, b := normalizeRequest(nginx), normalizeRequest(other); !slices.Equal(a, b) {
		t.Errorf("equivalent requests differ after normalization:\n%q\n%q", a, b)
	}
	for _, missing := range []string{"X-Real-IP: 127.0.0.1\r\n", "X-Request-ID: 0123456789abcdef0123456789abcdef\r\n"} {
		if slices.Equal(normalizeRequest(nginx), normalizeRequest(strings.Replace(nginx, missing, "", 1))) {
			t.Errorf("the missing %q was not seen", missing)
		}
	}
	if slices.Equal(normalizeRequest(nginx), normalizeRequest(strings.Replace(nginx, "IP: 127.0.0.1", "IP: 192.0.2.1", 1))) {
		t.Error("another value was not seen")
	}
}

func TestSiteGeneratesMatchingManifestsAndNginxConfig(t *testing.T) {
	s := site{hostCount: 250, upstreamCount: 250, endpointCount: 4}
	seen := map[string]bool{}
	for u := range s.upstreamCount {
		for i := range s.endpointCount {
			seen[s.endpointIP(u, i)] = true
		}
	}
	totalEndpoints := s.upstreamCount * s.endpointCount
	if len(seen) != totalEndpoints {
		t.Errorf("%d addresses, want %d", len(seen), totalEndpoints)
	}
	text, err := s.manifests()
	if err != nil {
		t.Fatal(err)
	}
	var list struct{ Items []struct{ Kind string } }
	if err := json.Unmarshal(text, &list); err != nil {
		t.Fatal(err)
	}
	kinds := map[string]int{}
	for _, item := range list.Items {
		kinds[item.Kind]++
	}
	for kind, want := range map[string]int{"Ingress": 250, "Service": 250, "EndpointSlice": 250, "IngressClass": 1, "Secret": 0} {
		if kinds[kind] != want {
			t.Errorf("the manifests have %d objects of kind %s, want %d", kinds[kind], kind, want)
		}
	}
	conf := s.nginxServers("127.0.0.1:1")
	// The upstream blocks are named s0, s1 and so on, and the endpoints' addresses start with 10.244.
	for directive, want := range map[string]int{"server_name ": s.hostCount, "upstream s": s.upstreamCount, "server 10.244.": totalEndpoints} {
		if got := strings.Count(conf, directive); got != want {
			t.Errorf("nginx.conf has %q %d times, want %d", directive, got, want)
		}
	}
}

// Other tools read the JSON summary, so its keys must stay stable. A row that did not run must appear as null.
func TestResultKeys(t *testing.T) {
	ratioOf1 := sample{{cpu: 10}, {cpu: 10}}
	ratioOf3 := sample{{cpu: 10}, {cpu: 30}}
	timed := rowResult{row: row{key: "static_1"}, cpuSamples: []sample{ratioOf1, ratioOf3}} // the median ratio is 2
	counted := rowResult{row: row{key: "static_1"}, instructionSamples: [][2]float64{{200, 300}}}
	for _, c := range []struct {
		name    string
		options options
		outcome rowResult
		want    []string
	}{
		{"CPU time", options{}, timed, []string{
			`"static_1":{"min":1,"median":2,"max":3}`, `"static_1000":null`, `"static_10000":null`, `"haproxy_1":null`, `"metrics_1":null`,
			`"upstreams_250":null`,
			`"tls_handshake":null`, `"tls_keepalive":null`, `"http2":null`, `"latency_1":null`,
			`"answer_16k_haproxy":null`, `"answer_128k_haproxy":null`, `"long_path":null`, `"site_haproxy":null`, `"site_nginx":null`,
		}},
		// In the other two modes, the result moves into a nested object, so the row is null at the top level.
		{"features", options{compareFeatures: true}, timed, []string{`"static_1":null`, `"features":{"static_1":{"min":1,"median":2,"max":3}}`}},
		{
			"instructions", options{instructions: true}, counted,
			[]string{`"static_1":null`, `"instructions":{"static_1":{"base":200,"candidate":300,"ratio":1.5}}`},
		},
	} {
		var b strings.Builder
		if err := figure.Result(&b, jsonSummary(c.options, []rowResult{c.outcome})); err != nil {
			t.Fatal(err)
		}
		for _, want := range c.want {
			if !strings.Contains(b.String(), want) {
				t.Errorf("%s: %s is missing in %s", c.name, want, b.String())
			}
		}
	}
}

// Some rows need another proxy to be installed. The test puts a fake traefik on the PATH, but no caddy.
func TestOptionsSelectRows(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	if err := os.WriteFile(filepath.Join(dir, "traefik"), []byte("#!/bin/sh\necho 3.7.1\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		options    options
		has, lacks string
	}{
		{options{}, "traefik_1 traefik_1000 long_cookie mirror_nginx unused_feature", "caddy_1"},
		{options{quick: true}, "static_1 answer_16k_haproxy answer_128k_haproxy short_path long_path", "long_cookie instructions_1"},
		// short_cookie is selected too, because the CPU budget of long_cookie is relative to the result of short_cookie.
		{options{quick: true, only: "long_cookie,cors_nginx"}, "short_cookie long_cookie cors_nginx", "static_1"},
		{options{only: "site_traefik?,site_caddy?"}, "site_traefik", "site_caddy"},
		// Counting instructions rules out the optional proxies, and the rows with several workers.
		{options{instructions: true}, "haproxy_1", "traefik_1 workers_32"},
		{options{compareFeatures: true, only: "tracing"}, "tracing", "cors"},
	} {
		c.options.unusable = unusablePrograms(t.Context())
		rows, err := c.options.selectedRows()
		if err != nil {
			t.Errorf("%+v: %v", c.options, err)
		}
		keys := keysOf(rows)
		if missing := without(strings.Fields(c.has), keys); len(missing) > 0 {
			t.Errorf("%+v must also select %q", c.options, missing)
		}
		for unwanted := range strings.FieldsSeq(c.lacks) {
			if slices.Contains(keys, unwanted) {
				t.Errorf("%+v must not select %s", c.options, unwanted)
			}
		}
		sorted := slices.Sorted(slices.Values(keys))
		if len(slices.Compact(sorted)) != len(keys) {
			t.Errorf("a key appears twice in %q", keys)
		}
	}
	withCaddy := options{only: "static_1,caddy_1", unusable: unusablePrograms(t.Context())}
	if _, err := withCaddy.selectedRows(); err == nil || !strings.Contains(err.Error(), `"caddy_1"`) {
		t.Errorf("a row whose program is missing gives the error %v", err)
	}
}

// Three workers use 600, 390 and 10 ns for ten requests, which is 100 ns for each request. A worker counts as busy if it has used at least
// a quarter of the workers' average, which the third worker has not.
func TestCostOfSeveralWorkers(t *testing.T) {
	cpuBefore := []time.Duration{100, 200, 300}
	cpuAfter := []time.Duration{700, 590, 310}
	got := costBetween(loadResult{requests: 10}, cpuBefore, cpuAfter)
	if got.cpu != 100 || got.busyWorkers != 2 {
		t.Errorf("a request costs %d in %d busy workers, want 100 in 2", got.cpu, got.busyWorkers)
	}
}

// The twin "short" has the ratio 1.10, and "long" has a budget of 0.05, so the limit for "long" is 1.15.
func TestBudgetIsRelativeToTheTwinRow(t *testing.T) {
	// The base proxy always takes 100 ns, so a candidate with 110 ns has the ratio 1.10.
	resultWithCPU := func(r row, cpu time.Duration) rowResult {
		return rowResult{row: r, cpuSamples: []sample{{{cpu: 100}, {cpu: cpu}}}}
	}
	short := resultWithCPU(row{key: "short"}, 110)
	long := row{key: "long", referenceRow: "short", budget: 0.05}
	for cpu, want := range map[time.Duration]string{115: "1.150", 116: "1.150 MISSED"} {
		if got := resultWithCPU(long, cpu).budgetCell(options{}, []rowResult{short}); got != want {
			t.Errorf("%d against 110: %q, want %q", cpu, got, want)
		}
	}
}

// LuaJIT hashes only a few bytes of a long string, so values that differ only after byte 150 all collide, which is the worst case for the
// proxy.
func TestLongValuesDifferOnlyNearTheEnd(t *testing.T) {
	a, b := fillInSerial(longValue(), 1), fillInSerial(longValue(), 987654)
	if len(a) != 200 || len(b) != 200 {
		t.Fatalf("the values have %d and %d bytes, want 200", len(a), len(b))
	}
	if a == b || a[:150] != b[:150] {
		t.Errorf("want values that differ only after byte 150, got\n%s\n%s", a, b)
	}
}

// The mixed site has twelve sections (/section0, /section1, …), each with different annotations. Its requests must cover them all.
func TestTheMixedSiteUsesTwelveKindsOfRoutes(t *testing.T) {
	sections := map[string]bool{}
	for _, r := range mixedRow(nil).site.requests { // listing the requests needs no TLS certificate
		sections[strings.Split(r.path, "/")[1]] = true
	}
	if len(sections) != 12 {
		t.Errorf("the requests go to %v", sections)
	}
}

// headgate takes 100, 900 and 200 ns in three runs, and HAProxy always takes 100 ns. The median ratio of 2 exceeds the budget of 1.5.
func TestAScenarioReportsMediansAndMissedBudgets(t *testing.T) {
	results := scenarioResults{budgets: map[string]float64{"cpu_haproxy": 1.5}, failed: 3}
	for _, ours := range []time.Duration{100, 900, 200} {
		// The name "cpu" and the baseline "haproxy" give the ratio the key "cpu_haproxy".
		results.addComparison("cpu", "CPU time", "haproxy", ours, 100)
	}
	var out strings.Builder
	err := results.write(&out)
	for _, want := range []string{"1.5 MISSED", `"cpu_haproxy":2,`, `"failed":3`} {
		if err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("no %s (%v) in:\n%s", want, err, &out)
		}
	}
}

// Two scrapes of Prometheus metrics are equal if they have the same series and values, whatever the label order and the number format.
func TestScrapesAreComparedBySeries(t *testing.T) {
	reference := parseSeries([]byte(`sent{host="a",ingress="b"} 1e+06`))
	for text, same := range map[string]bool{
		`sent{ingress="b",host="a"} 1000000`:                                                                true,
		`sent{host="a",ingress="b",namespace="c"} 1e+06`:                                                    false,
		"sent{host=\"a\",ingress=\"b\"} 1e+06\n" + `headgate_proxy_x_seconds_bucket{ingress="b",le="30"} 1`: false,
		`sent{host="a",ingress="b"} 7`:                                                                      false,
		`sent{host="c",ingress="b"} 1e+06`:                                                                  false,
	} {
		if err := checkSameSeries(parseSeries([]byte(text)), reference); (err == nil) != same {
			t.Errorf("%s: %v", text, err)
		}
	}
}
