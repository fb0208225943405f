package main

import (
	"fmt"
	"slices"
	"strings"
)

// row is one comparison of the CPU benchmark, and one line of its report. Two proxies serve the same site from the same backends.
type row struct {
	key  string // name in the JSON result and for the flag -only
	what string // description in the printed table
	site site
	// base starts the baseline proxy, and candidate starts the proxy under test.
	base, candidate proxy
	load            load
	// budget is the highest acceptable median of candidate/base. 0 means no target.
	budget float64
	// twin is the key of another row. If it is set, the target is that row's median plus budget.
	twin string
	unit unit
	// starts multiplies the number of proxy starts from the flag -starts. 0 counts as 1.
	starts int
	// quick includes the row in short runs (QUICK=1).
	quick bool
	// program must be on the PATH for the row to run; "" if it needs none.
	program string
	// ignoredHeaders lists, in lower case, the headers that may differ when the benchmark checks that both proxies do the same work.
	differs []string
}

// unit says how a row compares the candidate with the base.
type unit int

const (
	ratioOfCPU unit = iota
	ratioOfInstructions
	// extraInstructions is the candidate's instructions per request minus the base's. The target is 0.
	moreInstructions
)

// latencyRow is the key of the row whose proxies are also used to measure latency.
const latencyRow = "metrics_1"

// haproxy3Row is the key of the row for which Debian 13's HAProxy must be downloaded.
const haproxy3Row = "site_haproxy3"

// defaultRows returns the comparisons of `make bench-cpu`.
func table(id *identity) []row {
	one, secure := oneUpstream(1), oneUpstream(1)
	secure.tls = id
	kept := keptConnections()
	rows := []row{
		{key: "control", what: "static nginx / a copy of itself", site: one, base: static, candidate: static, load: kept},
		webSiteRow(id, "site_haproxy", "tuned HAProxy", tunedHAProxy, 1.00),
		webSiteRow(id, haproxy3Row, "tuned HAProxy of Debian 13", tunedHAProxy3, 1.00),
		webSiteRow(id, "site_nginx", "tuned nginx", tunedNginx, 0),
		webSiteRow(id, "site_traefik", "tuned Traefik", traefik, 0.4).needing("traefik"),
		webSiteRow(id, "site_caddy", "tuned Caddy", caddy, 0).needing("caddy"),
		mixedRow(id),
		protectedRow(id),
		{key: "metrics_1", what: "1 host", site: one, base: static, candidate: packaged, load: kept, budget: 1.10, quick: true},
		{
			key: "workers_32", what: "1 host, 32 workers on each side", site: site{hosts: 1, upstreams: 1, peers: 4, workers: 32},
			base: static, candidate: packaged, load: keptForLonger(),
		},
		{key: "instructions_1", what: "1 host, instructions", site: one, base: static, candidate: packaged, load: kept, budget: 1.10, unit: ratioOfInstructions},
		{key: "static_1", what: "1 host, metrics off", site: one, base: static, candidate: bare, load: kept, budget: 1.05, quick: true},
		{
			key: "static_1000", what: "1,000 hosts, metrics off", site: oneUpstream(1000),
			base: static, candidate: bare, load: kept, quick: true,
		},
		{
			key: "static_10000", what: "10,000 hosts, metrics off", site: oneUpstream(10000),
			base: static, candidate: bare, load: kept, quick: true,
		},
		{
			key: "upstreams_250", what: "1,000 endpoints in 250 upstreams, metrics off", site: site{hosts: 250, upstreams: 250, peers: 4},
			base: static, candidate: bare, load: kept, quick: true,
		},
		{
			key: "tls_keepalive", what: "https over kept connections, metrics off", site: secure,
			base: static, candidate: bare, load: keptForLonger(), quick: true,
		},
		{key: "http2", what: "HTTP/2 over kept connections, metrics off", site: secure, base: static, candidate: bare, load: http2Streams(), quick: true},
		{key: "tls_handshake", what: "TLS handshakes, metrics off", site: secure, base: static, candidate: bare, load: handshakes(), budget: 1.05, quick: true},
	}
	return slices.Concat(rows, answerRows(), longRows(), directiveRows(), policyRows(), []row{
		{
			key: "unused_feature", what: "more instructions when other hosts have features", site: one,
			base: packaged, candidate: besideFeatures, load: kept, unit: moreInstructions, starts: 3,
		},
		{key: "haproxy_1", what: "HAProxy, 1 host", site: one, base: static, candidate: haproxy, load: kept, quick: true},
		{key: "traefik_1", what: "Traefik, 1 host", site: one, base: static, candidate: traefik, load: kept, program: "traefik", quick: true},
		{key: "traefik_1000", what: "Traefik, 1,000 hosts", site: oneUpstream(1000), base: static, candidate: traefik, load: kept, program: "traefik"},
		{key: "caddy_1", what: "Caddy, 1 host", site: one, base: static, candidate: caddy, load: kept, program: "caddy", quick: true},
	})
}

// webSiteRow compares headgate with another proxy on the realistic web site workload.
func webSiteRow(id *identity, key, rivalName string, rival proxy, budget float64) row {
	return row{
		key: key, what: "a web site / " + rivalName, site: webSite(id),
		base: rival, candidate: packaged, load: visits(), budget: budget, quick: true,
	}
}

func (r row) needing(program string) row {
	r.program = program
	return r
}

func answerRows() (rows []row) {
	for _, kib := range []int{16, 128} {
		s := oneUpstream(1)
		s.requests = []request{{path: "/file", size: kib << 10}}
		key, what := fmt.Sprintf("answer_%dk", kib), fmt.Sprintf("answers of %d KiB", kib)
		rows = append(rows,
			row{key: key + "_haproxy", what: what + " / HAProxy", site: s, base: haproxy, candidate: packaged, load: keptConnections(), budget: 0.95, quick: true},
			row{key: key + "_nginx", what: what, site: s, base: static, candidate: packaged, load: keptConnections(), budget: 1.05},
		)
	}
	return rows
}

// selectedRows returns the rows that the flags select and that can run on this machine.
func (p plan) rows() ([]row, error) {
	id, err := newIdentity(site{}.host(0))
	if err != nil {
		return nil, err
	}
	all := table(id)
	switch {
	case p.gateway:
		all = gatewayRows()
	case p.features:
		all = featureRows(id)
	}
	all = slices.DeleteFunc(all, func(r row) bool { return r.program != "" && (p.instructions || !installed(r.program)) })
	// callgrind can only watch a single process.
	all = slices.DeleteFunc(all, func(r row) bool { return p.instructions && r.site.workers > 1 })
	if p.only == "" {
		return slices.DeleteFunc(all, func(r row) bool { return p.quick && !r.quick }), nil
	}
	wanted := map[string]bool{}
	for key := range strings.SplitSeq(p.only, ",") {
		key, optional := strings.CutSuffix(key, "?")
		i := slices.IndexFunc(all, func(r row) bool { return r.key == key })
		if i < 0 && optional {
			continue
		}
		if i < 0 {
			return nil, fmt.Errorf("no row that can run here has the key %q; choose from %s", key, strings.Join(keysOf(all), ", "))
		}
		wanted[key], wanted[all[i].twin] = true, true
	}
	return slices.DeleteFunc(all, func(r row) bool { return !wanted[r.key] }), nil
}

// runsRow reports whether the row with this key will run.
func (p plan) runs(key string) bool {
	rows, _ := p.rows() // Invalid flags are reported later, by measure.
	return p.scenario == "" && slices.Contains(keysOf(rows), key)
}

// countsInstructions reports whether a row counts instructions instead of measuring CPU time.
func (p plan) counts(r row) bool { return p.instructions || r.unit != ratioOfCPU }

func keysOf(rows []row) []string {
	keys := make([]string, len(rows))
	for i, r := range rows {
		keys[i] = r.key
	}
	return keys
}
