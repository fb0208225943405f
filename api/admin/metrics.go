package admin

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"headgate/gateway/reach"
	"headgate/internal/socket"
)

// maxCertificates bounds the series of certificate expiry: those that expire first are reported.
const maxCertificates = 200

// The histograms; everything else is in metricList.
const (
	buildDuration      = "headgate_build_duration_seconds"
	buildHelp          = "Time from a snapshot to the model and the objects to push."
	pushDuration       = "headgate_nginx_push_duration_seconds"
	pushHelp           = "Time from the first byte of a push to its acknowledgement."
	formerPushDuration = "headgate_luapush_duration_seconds"
	aliasHelp          = "Former name of "
)

// Metrics are the Prometheus metrics of a daemon. All but the histograms are derived from a Status at each scrape, so the two always agree.
type Metrics struct {
	registry   *prometheus.Registry
	build      prometheus.Histogram
	push       prometheus.Histogram
	formerPush prometheus.Histogram
	ask        func(context.Context) ([]byte, error) // see Follow; may be nil
	included   []func(context.Context) Collector
	ofHost     []func(context.Context) Collector
	translate  Translator // see Translate; may be nil

	exemplars Exemplars
}

// NewMetrics makes a registry of its own. status is called for each scrape.
func NewMetrics(status func() Status) *Metrics {
	histogram := func(name, help string, first float64, buckets int) prometheus.Histogram {
		return prometheus.NewHistogram(prometheus.HistogramOpts{Name: name, Help: help, Buckets: prometheus.ExponentialBuckets(first, 2, buckets)})
	}
	m := &Metrics{
		registry:   prometheus.NewRegistry(),
		build:      histogram(buildDuration, buildHelp, 0.0005, 13),
		push:       histogram(pushDuration, pushHelp, 0.0002, 14),
		formerPush: histogram(formerPushDuration, aliasHelp+pushDuration+".", 0.0002, 14),
	}
	m.registry.MustRegister(m.build, m.push, m.formerPush, &statusCollector{status},
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return m
}

// ObserveBuild notes how long one build took.
func (m *Metrics) ObserveBuild(d time.Duration) { m.build.Observe(d.Seconds()) }

// ObservePush notes how long one acknowledged push took.
func (m *Metrics) ObservePush(d time.Duration) {
	m.push.Observe(d.Seconds())
	m.formerPush.Observe(d.Seconds())
}

// Gatherer gives the registry to read.
func (m *Metrics) Gatherer() prometheus.Gatherer { return m.registry }

// Serve answers GET /metrics and GET /metrics/host on l until ctx ends, and nothing else.
func (m *Metrics) Serve(ctx context.Context, l net.Listener) error {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /metrics", m.answer)
	mux.HandleFunc("GET /metrics/host", m.AnswerForHost)
	return socket.Serve(ctx, l, mux)
}

// metric is one family that is read from a Status.
type metric struct {
	name, help string
	kind       prometheus.ValueType
	label      string // "" for a single series
	// read calls set for each series; the label value is "" when there is no label.
	read func(s Status, set func(label string, value float64))
}

// single makes the read of a metric without a label.
func single(value func(Status) float64) func(Status, func(string, float64)) {
	return func(s Status, set func(string, float64)) { set("", value(s)) }
}

// truth is 1 or 0.
func truth(b bool) float64 { //nolint:revive // flag-parameter: the boolean is the value to convert
	if b {
		return 1
	}
	return 0
}

func metricList() []metric {
	list := slices.Concat(daemonMetrics(), componentMetrics(), configMetrics(), tracingMetrics(), groupMetrics(), gradeMetrics(),
		conditionMetrics())
	for _, m := range list {
		if former := formerName(m.name); former != "" {
			list = append(list, metric{former, aliasHelp + m.name + ".", m.kind, m.label, m.read})
		}
	}
	return list
}

// formerName is the name that a metric had in releases 0.1 and 0.2, and still has as an alias; "" if it was not renamed.
func formerName(name string) string {
	switch rest := strings.TrimPrefix(name, "headgate_nginx_"); rest {
	case "reloads_total", "workers", "restarts_total", "reachable":
		return "headgate_nginxproc_" + rest
	case "pushes_total", "dict_capacity_bytes", "dict_free_bytes":
		return "headgate_luapush_" + rest
	}
	return ""
}

func daemonMetrics() []metric {
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
	return []metric{
		{"headgate_daemon_version_info", "Always 1; the version of the daemon and of the Go that built it.", gauge, "version", func(s Status, set func(string, float64)) {
			set(s.Version+" "+runtime.Version(), 1)
		}},
		{"headgate_unit_up", "1 while the unit answers: daemon, proxy, vip, stream. The last two are left out while they neither run nor are needed.", gauge, "unit", unitsUp},
		{"headgate_source_synced", "1 once everything was read from the source (cluster or manifests).", gauge, "source", func(s Status, set func(string, float64)) {
			set(s.Source.Kind, truth(s.Source.Synced))
		}},
		{"headgate_source_healthy", "0 while the source cannot be read; the last state is still served.", gauge, "source", func(s Status, set func(string, float64)) {
			set(s.Source.Kind, truth(s.Source.Healthy))
		}},
		{"headgate_source_age_seconds", "Time since the health of the source last changed.", gauge, "source", func(s Status, set func(string, float64)) {
			set(s.Source.Kind, max(0, s.Time.Sub(s.Source.Since).Seconds()))
		}},
		{
			"headgate_source_credential_expiry_timestamp_seconds", "When the kubeconfig's token or client certificate expires, if it does.",
			gauge, "kind", func(s Status, set func(string, float64)) {
				if c := s.Source.Credential; c != nil {
					set(c.Kind, float64(c.Expires.Unix()))
				}
			},
		},
		{
			"headgate_source_credential_expiring", "1 from 30 days before that credential expires, unless it renews itself.",
			gauge, "kind", func(s Status, set func(string, float64)) {
				if c := s.Source.Credential; c != nil {
					set(c.Kind, truth(s.CredentialExpiring()))
				}
			},
		},
		{"headgate_reconcile_ready", "1 while the proxy is known to serve a complete desired state.", gauge, "", single(func(s Status) float64 { return truth(s.Ready) })},
		{"headgate_reconcile_degraded", "1 while `headgate status` says degraded.", gauge, "", single(func(s Status) float64 { return truth(len(s.Degraded()) > 0) })},
		{"headgate_reconcile_last_known_good", "1 while only the state log is served, because no source was complete since the start.", gauge, "", single(func(s Status) float64 { return truth(s.LastKnownGood) })},
		{"headgate_reconcile_last_known_good_age_seconds", "Age of the served state while headgate_reconcile_last_known_good is 1; 0 otherwise.", gauge, "", single(func(s Status) float64 {
			if s.LastKnownGoodState == nil || s.LastKnownGoodState.Pushed.IsZero() {
				return 0
			}
			return max(0, s.Time.Sub(s.LastKnownGoodState.Pushed).Seconds())
		})},
		{"headgate_reconcile_desired_revision", "Revision that the proxy should have.", gauge, "", single(func(s Status) float64 { return float64(s.Revision.Desired) })},
		{"headgate_reconcile_applied_revision", "Revision that the proxy acknowledged.", gauge, "", single(func(s Status) float64 { return float64(s.Revision.Applied) })},
		{"headgate_reconcile_passes_total", "Sync runs, in which the daemon compares the desired state with that of the proxy.", counter, "", single(func(s Status) float64 { return float64(s.Passes) })},
		{"headgate_reconcile_failures_total", "Sync runs that ended in an error and were retried.", counter, "", single(func(s Status) float64 { return float64(s.Failures) })},
		{"headgate_nginx_reloads_total", "Reloads of nginx by reason; a reload with two reasons counts under both.", counter, "reason", func(s Status, set func(string, float64)) {
			for reason, n := range s.Reloads {
				set(reason, float64(n))
			}
		}},
		{"headgate_nginx_workers", "nginx workers that report.", gauge, "", single(func(s Status) float64 { return float64(len(s.Proxy.Workers)) })},
		{"headgate_nginx_restarts_total", "Restarts of a managed nginx that had died.", counter, "", single(func(s Status) float64 { return float64(s.Proxy.Restarts) })},
		{"headgate_nginx_reachable", "1 while the proxy's control socket answers.", gauge, "", single(func(s Status) float64 { return truth(s.Proxy.Reachable) })},
		{"headgate_nginx_pushes_total", "Pushes that the proxy acknowledged.", counter, "", single(func(s Status) float64 { return float64(s.Pushes) })},
		{"headgate_nginx_dict_capacity_bytes", "Size of the shared memory for pushed state.", gauge, "", single(func(s Status) float64 { return float64(s.Proxy.DictCapacityBytes) })},
		{"headgate_nginx_dict_free_bytes", "Free pages of the shared memory for pushed state.", gauge, "", single(func(s Status) float64 { return float64(s.Proxy.DictFreeBytes) })},
		{"headgate_statelog_size_bytes", "Size of the state log.", gauge, "", single(func(s Status) float64 { return float64(s.StateLog.SizeBytes) })},
		{"headgate_statelog_healthy", "0 while the state log cannot be written; traffic is not affected.", gauge, "", single(func(s Status) float64 { return truth(s.StateLog.Error == "") })},
		{"headgate_health_peers", "Endpoints with an active health check, by result: up, down, unknown (treated as up).", gauge, "state", func(s Status, set func(string, float64)) {
			set("up", float64(s.Health.Up))
			set("down", float64(s.Health.Down))
			set("unknown", float64(s.Health.Unknown))
		}},
		{"headgate_health_all_down", "Upstreams whose endpoints all fail their health check, and are all used.", gauge, "", single(func(s Status) float64 { return float64(len(s.Health.AllDown)) })},
		{"headgate_health_checks_total", "Active health checks by outcome: succeeded, failed, void (the daemon did not get to run, or had no descriptors or ports left).", counter, "outcome", func(s Status, set func(string, float64)) {
			set("succeeded", float64(s.Health.Succeeded))
			set("failed", float64(s.Health.Failed))
			set("void", float64(s.Health.Void))
		}},
		{"headgate_health_transitions_total", "Endpoints whose health check changed its result, by the new one: down, up.", counter, "to", func(s Status, set func(string, float64)) {
			set("down", float64(s.Health.WentDown))
			set("up", float64(s.Health.CameUp))
		}},
		{"headgate_health_running", "Active health checks that are running.", gauge, "", single(func(s Status) float64 { return float64(s.Health.Running) })},
		{"headgate_health_late_seconds", "Delay of the active health checks; if it stays above zero, healthChecks.concurrency is too low.", gauge, "", single(func(s Status) float64 { return float64(s.Health.LateMs) / 1000 })},
		{"headgate_lossguard_held", "Objects that the source suddenly no longer lists, and that are still served: routes, endpoints, services, secrets.", gauge, "what", func(s Status, set func(string, float64)) {
			var before, now Amount
			if h := s.LossGuard.Held; h != nil {
				before = h.Before
				now = h.Now
			}
			set("routes", float64(max(0, before.Routes-now.Routes)+max(0, before.GatewayRoutes-now.GatewayRoutes)))
			set("endpoints", float64(max(0, before.Endpoints-now.Endpoints)))
			set("services", float64(max(0, before.Services-now.Services)))
			set("secrets", float64(max(0, before.Secrets-now.Secrets)))
		}},
		{"headgate_lossguard_holds_total", "How often lost objects were kept.", counter, "", single(func(s Status) float64 { return float64(s.LossGuard.Holds) })},
		{"headgate_lossguard_age_seconds", "Age of the last successful reading of the source; 0 while it is current.", gauge, "", single(func(s Status) float64 { return s.LossGuard.AgeSeconds })},
		{"headgate_lossguard_max_age_seconds", "Value of lossGuard.maxAge; 0: any age.", gauge, "", single(func(s Status) float64 { return s.LossGuard.MaxAgeSeconds })},
		{"headgate_reach_nodes", "Nodes by the way to their pods, once for each address family: existing, default, route, vxlan, nodeport, none (not reached).", gauge, "way", func(s Status, set func(string, float64)) {
			for _, way := range []reach.Way{reach.WayExisting, reach.WayDefault, reach.WayRoute, reach.WayVXLAN, reach.WayNodePort, reach.WayNone} {
				set(string(way), float64(s.Reach.Ways[way]))
			}
		}},
		{"headgate_reach_dead_nodes", "Nodes on the same link that do not answer ARP or neighbor solicitations.", gauge, "", single(func(s Status) float64 { return float64(s.Reach.DeadNodes) })},
		{"headgate_reach_routes", "Routes to pods that the daemon has asked for, by state: installed, missing.", gauge, "state", func(s Status, set func(string, float64)) {
			set("installed", float64(s.Reach.Routes))
			set("missing", float64(s.Reach.MissingRoutes))
		}},
		{"headgate_reach_frozen", "1 while more than half of the nodes are lost: their endpoints are kept, and this host is graded down.",
			gauge, "", single(func(s Status) float64 { return truth(s.Reach.Frozen != "") })},
		{"headgate_build_problems", "Current problems of objects, by reason.", gauge, "reason", func(s Status, set func(string, float64)) {
			byReason := map[string]int{}
			for _, p := range s.Problems {
				byReason[p.Reason]++
			}
			for reason, n := range byReason {
				set(reason, float64(n))
			}
		}},
		{"headgate_build_hosts", "Hosts that are served.", gauge, "", single(func(s Status) float64 { return float64(s.Counts.Hosts) })},
		{"headgate_build_routes", "Routes that are served.", gauge, "", single(func(s Status) float64 { return float64(s.Counts.Routes) })},
		{"headgate_build_upstreams", "Upstreams that are served.", gauge, "", single(func(s Status) float64 { return float64(s.Counts.Upstreams) })},
		{"headgate_build_peers", "Endpoints of all upstreams.", gauge, "", single(func(s Status) float64 { return float64(s.Counts.Peers) })},
		{"headgate_build_certificates", "Certificates that are served.", gauge, "", single(func(s Status) float64 { return float64(s.Counts.Certificates) })},
		{"headgate_build_certificate_expiry_timestamp_seconds", fmt.Sprintf("When a certificate expires, in Unix time; the %d that expire first.", maxCertificates), gauge, "certificate", func(s Status, set func(string, float64)) {
			for _, c := range s.Certificates[:min(len(s.Certificates), maxCertificates)] {
				set(c.ID, float64(c.NotAfter.Unix()))
			}
		}},
		{
			"headgate_build_certificate_lifetime_seconds",
			fmt.Sprintf("How long a certificate is valid in all, from its start to its expiry; the %d that expire first.", maxCertificates),
			gauge, "certificate", func(s Status, set func(string, float64)) {
				for _, c := range s.Certificates[:min(len(s.Certificates), maxCertificates)] {
					if !c.NotBefore.IsZero() {
						set(c.ID, float64(c.NotAfter.Unix()-c.NotBefore.Unix()))
					}
				}
			},
		},
	}
}

func componentMetrics() []metric {
	return []metric{{
		name:  "headgate_component_failures",
		help:  "Current failures of a host feature, such as acme or webhook. A feature that works has no series.",
		kind:  prometheus.GaugeValue,
		label: "component",
		read: func(s Status, set func(string, float64)) {
			failures := map[string]float64{}
			for _, c := range s.FailedComponents {
				failures[c.Name]++
			}
			for name, count := range failures {
				set(name, count)
			}
		},
	}}
}

func configMetrics() []metric {
	gauge := func(name, help string, value func(Status) float64) metric {
		return metric{name: name, help: help, kind: prometheus.GaugeValue, read: single(value)}
	}
	return []metric{
		gauge("headgate_config_refused", "1 while the configuration file on disk is invalid, and the last accepted one is in use.",
			func(s Status) float64 { return truth(s.RefusedConfig != "") }),
		gauge("headgate_config_pending_restarts", "Units that need a restart to apply a reloaded configuration.",
			func(s Status) float64 { return float64(len(s.PendingRestart)) }),
		gauge("headgate_config_refused_includes", "Files of nginx directives that are refused; their last good versions stay in force.",
			func(s Status) float64 { return float64(len(s.RefusedIncludes)) }),
		gauge("headgate_config_missing_includes", "Files of nginx directives that should be in force, but of which nginx accepts no version.",
			func(s Status) float64 { return float64(len(s.MissingIncludes)) }),
	}
}

func unitsUp(s Status, set func(string, float64)) {
	set("daemon", 1)
	set("proxy", truth(s.Proxy.Reachable))
	for unit, p := range map[string]*Process{"vip": s.VIPProcess, "stream": s.StreamProcess} {
		if p != nil {
			set(unit, truth(p.Error == ""))
		}
	}
}

// MetricDoc describes one metric of ours for the reference page.
type MetricDoc struct{ Name, Kind, Label, Help string }

// MetricDocs lists the metrics of the daemon, sorted by name; those of the Go runtime and the process are not in it.
func MetricDocs() []MetricDoc {
	docs := []MetricDoc{
		{buildDuration, "histogram", "", buildHelp},
		{pushDuration, "histogram", "", pushHelp},
		{formerPushDuration, "histogram", "", aliasHelp + pushDuration + "."},
		{proxyUp, "gauge", "", proxyUpHelp},
	}
	for _, m := range metricList() {
		kind := "gauge"
		if m.kind == prometheus.CounterValue {
			kind = "counter"
		}
		docs = append(docs, MetricDoc{m.name, kind, m.label, m.help})
	}
	slices.SortFunc(docs, func(a, b MetricDoc) int { return strings.Compare(a.Name, b.Name) })
	return docs
}

// statusCollector turns a Status into metrics when Prometheus asks.
type statusCollector struct{ status func() Status }

func (m metric) desc() *prometheus.Desc {
	var labels []string
	if m.label != "" {
		labels = []string{m.label}
	}
	return prometheus.NewDesc(m.name, m.help, labels, nil)
}

// Describe implements prometheus.Collector.
func (*statusCollector) Describe(out chan<- *prometheus.Desc) {
	for _, m := range metricList() {
		out <- m.desc()
	}
}

// Collect implements prometheus.Collector.
func (c *statusCollector) Collect(out chan<- prometheus.Metric) {
	s := c.status().Normal()
	for _, m := range metricList() {
		desc := m.desc()
		m.read(s, func(label string, value float64) {
			var labels []string
			if m.label != "" {
				labels = []string{label}
			}
			out <- prometheus.MustNewConstMetric(desc, m.kind, value, labels...)
		})
	}
}
