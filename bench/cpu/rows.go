package main

import (
	"fmt"
	"slices"
	"strings"
)

// row is one comparison of the CPU benchmark, and one line of its report. Two proxies serve the same site from the same backends.
type row struct {
	key             string
	title           string
	site            site
	base, candidate proxyStarter
	load            loadPattern
	// budget is the highest acceptable median of candidate/base. 0 means no target.
	budget float64
	// referenceRow is the key of another row. If it is set, budget is added to that row's median.
	referenceRow string
	unit         unit
	// quick includes the row in short runs (QUICK=1).
	quick bool
	// requiredProgram must be on the PATH for the row to run; "" if it needs none.
	requiredProgram string
	// ignoredHeaders lists, in lower case, the headers that may differ when the benchmark checks that both proxies do the same work.
	ignoredHeaders []string
}

type unit int

const (
	// ratioOfCPU, the default, is the candidate's CPU time per request divided by the base's.
	ratioOfCPU unit = iota
	// ratioOfInstructions is the same ratio for the instructions per request.
	ratioOfInstructions
	// extraInstructions is the candidate's instructions per request minus the base's. The target is 0.
	extraInstructions
)

const latencyRow = "metrics_1"

const haproxy3Row = "site_haproxy3"

// defaultRows returns the comparisons of `make bench-cpu`. "Static nginx" is plain nginx with headgate's default settings. "Bare" headgate
// has request metrics and passive health checks turned off, and balances by round_robin.
func defaultRows(identity *tlsIdentity) []row {
	oneHost := siteWithOneUpstream(1)
	oneHostTLS := siteWithOneUpstream(1)
	oneHostTLS.tls = identity
	keepAlive := keepAliveLoad()
	// These are the budgets of the web site rows. They limit headgate's CPU time in relation to that of the other proxy.
	const noTarget, belowHAProxy, halfOfTraefik = 0, 0.97, 0.50
	rows := []row{
		{
			key: "control", title: "static nginx / a copy of itself", site: oneHost, base: startStaticNginx,
			candidate: startStaticNginx, load: keepAlive,
		},
		webSiteRow(identity, "site_haproxy", "tuned HAProxy", startTunedHAProxy, belowHAProxy),
		webSiteRow(identity, haproxy3Row, "tuned HAProxy of Debian 13", startTunedHAProxy3, belowHAProxy),
		webSiteRow(identity, "site_nginx", "tuned nginx", startTunedNginx, noTarget),
		webSiteRow(identity, "site_traefik", "tuned Traefik", startTraefik, halfOfTraefik).requireProgram("traefik"),
		webSiteRow(identity, "site_caddy", "tuned Caddy", startCaddy, noTarget).requireProgram("caddy"),
		mixedRow(identity),
		protectedRow(identity),
		{
			key: "metrics_1", title: "1 host", site: oneHost, base: startStaticNginx, candidate: startHeadgate, load: keepAlive,
			budget: 1.15, quick: true,
		},
		{
			key: "workers_32", title: "1 host, 32 workers on each side",
			site: site{hostCount: 1, upstreamCount: 1, endpointCount: 4, workers: 32},
			base: startStaticNginx, candidate: startHeadgate, load: longKeepAliveLoad(),
		},
		{
			key: "instructions_1", title: "1 host, instructions", site: oneHost, base: startStaticNginx, candidate: startHeadgate, load: keepAlive,
			budget: 1.25, unit: ratioOfInstructions,
		},
		{
			key: "instructions_4", title: "1 host with 4 pods, instructions", site: site{hostCount: 1, upstreamCount: 1, endpointCount: 4},
			base: startStaticNginx, candidate: startHeadgate, load: keepAlive, budget: 1.25, unit: ratioOfInstructions,
		},
		{
			key: "static_1", title: "1 host, metrics off", site: oneHost, base: startStaticNginx, candidate: startBareHeadgate, load: keepAlive,
			budget: 1.10, quick: true,
		},
		{
			key: "static_1000", title: "1,000 hosts, metrics off", site: siteWithOneUpstream(1000),
			base: startStaticNginx, candidate: startBareHeadgate, load: keepAlive, quick: true,
		},
		{
			key: "static_10000", title: "10,000 hosts, metrics off", site: siteWithOneUpstream(10000),
			base: startStaticNginx, candidate: startBareHeadgate, load: keepAlive, quick: true,
		},
		{
			key: "upstreams_250", title: "1,000 endpoints in 250 upstreams, metrics off",
			site: site{hostCount: 250, upstreamCount: 250, endpointCount: 4},
			base: startStaticNginx, candidate: startBareHeadgate, load: keepAlive, quick: true,
		},
		{
			key: "tls_keepalive", title: "https over kept connections, metrics off", site: oneHostTLS,
			base: startStaticNginx, candidate: startBareHeadgate, load: longKeepAliveLoad(), quick: true,
		},
		{
			key: "http2", title: "HTTP/2 over kept connections, metrics off", site: oneHostTLS, base: startStaticNginx,
			candidate: startBareHeadgate, load: http2Load(), budget: 0.97, quick: true,
		},
		{
			key: "tls_handshake", title: "TLS handshakes, metrics off", site: oneHostTLS, base: startStaticNginx, candidate: startBareHeadgate,
			load: handshakeLoad(), budget: 1.05, quick: true,
		},
	}
	return slices.Concat(rows, largeResponseRows(), longStringRows(), directiveRows(), policyRows(), []row{
		{
			key: "unused_feature", title: "more instructions when other hosts have features", site: oneHost,
			base: startHeadgate, candidate: startWithUnusedFeatures, load: keepAlive, unit: extraInstructions,
		},
		{
			key: "haproxy_1", title: "HAProxy, 1 host", site: oneHost, base: startStaticNginx, candidate: startHAProxy, load: keepAlive, quick: true,
		},
		{
			key: "traefik_1", title: "Traefik, 1 host", site: oneHost, base: startStaticNginx, candidate: startTraefik, load: keepAlive,
			requiredProgram: "traefik", quick: true,
		},
		{
			key: "traefik_1000", title: "Traefik, 1,000 hosts", site: siteWithOneUpstream(1000), base: startStaticNginx, candidate: startTraefik,
			load: keepAlive, requiredProgram: "traefik",
		},
		{
			key: "caddy_1", title: "Caddy, 1 host", site: oneHost, base: startStaticNginx, candidate: startCaddy, load: keepAlive,
			requiredProgram: "caddy", quick: true,
		},
	})
}

func webSiteRow(identity *tlsIdentity, key, baselineName string, baseline proxyStarter, budget float64) row {
	return row{
		key: key, title: "a web site / " + baselineName, site: webSite(identity),
		base: baseline, candidate: startHeadgate, load: visitorLoad(), budget: budget, quick: true,
	}
}

func (r row) requireProgram(program string) row {
	r.requiredProgram = program
	return r
}

func largeResponseRows() (rows []row) {
	for _, kib := range []int{16, 128} {
		s := siteWithOneUpstream(1)
		s.requests = []request{{path: "/file", size: kib << 10}}
		key := fmt.Sprintf("answer_%dk", kib)
		title := fmt.Sprintf("answers of %d KiB", kib)
		var budget float64 // Larger responses have none, because HAProxy can splice them and nginx cannot.
		if kib == 16 {
			budget = 0.97
		}
		rows = append(rows,
			row{
				key: key + "_haproxy", title: title + " / HAProxy", site: s, base: startHAProxy, candidate: startHeadgate, load: keepAliveLoad(),
				budget: budget, quick: true,
			},
			row{key: key + "_nginx", title: title, site: s, base: startStaticNginx, candidate: startHeadgate, load: keepAliveLoad()},
		)
	}
	return rows
}

func (o options) selectedRows() ([]row, error) {
	firstHostName := site{}.hostname(0) // "h0.test" in every site
	identity, err := newTLSIdentity(firstHostName)
	if err != nil {
		return nil, err
	}
	all := defaultRows(identity)
	switch {
	case o.compareGatewayAPI:
		all = gatewayRows()
	case o.compareFeatures:
		all = featureRows(identity)
	}
	all = slices.DeleteFunc(all, func(r row) bool {
		needsProgram := r.requiredProgram != ""
		if o.instructions {
			// Skip the rows with several workers, because callgrind can only watch a single process.
			return needsProgram || r.site.workers > 1
		}
		return o.unusable[r.requiredProgram] != ""
	})
	if o.only == "" {
		return slices.DeleteFunc(all, func(r row) bool { return o.quick && !r.quick }), nil
	}
	return rowsNamed(all, o.only)
}

func rowsNamed(all []row, keys string) ([]row, error) {
	wanted := map[string]bool{}
	for key := range strings.SplitSeq(keys, ",") {
		key, optional := strings.CutSuffix(key, "?")
		i := slices.IndexFunc(all, func(r row) bool { return r.key == key })
		if i < 0 && optional {
			continue
		}
		if i < 0 {
			return nil, fmt.Errorf("no row that can run here has the key %q; choose from %s", key, strings.Join(keysOf(all), ", "))
		}
		wanted[key] = true
		if reference := all[i].referenceRow; reference != "" {
			wanted[reference] = true // The row's target depends on the result of that row.
		}
	}
	return slices.DeleteFunc(all, func(r row) bool { return !wanted[r.key] }), nil
}

// No row runs if the flags select a scenario, which is a separate benchmark.
func (o options) runsRow(key string) bool {
	rows, _ := o.selectedRows() // Invalid flags are reported later, by measure.
	return o.scenario == "" && slices.Contains(keysOf(rows), key)
}

func (o options) countsInstructions(r row) bool { return o.instructions || r.unit != ratioOfCPU }

func keysOf(rows []row) []string {
	keys := make([]string, len(rows))
	for i, r := range rows {
		keys[i] = r.key
	}
	return keys
}
