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
	"headgate/internal/metric"
	"headgate/internal/socket"
)

// maxCertificates limits the number of time series about certificates. The certificates that expire first are reported.
const maxCertificates = 200

// Metrics serves the daemon's Prometheus metrics. Counters and gauges are not stored here: each scrape computes them from a fresh
// Status, so they always agree with `headgate status`. Only the two histograms keep their own data.
type Metrics struct {
	registry       *prometheus.Registry
	buildDurations *metric.Buckets
	pushDurations  *metric.Buckets

	fetchProxyMetrics  func(context.Context) ([]byte, error)
	extraCollectors    []func(context.Context) Collector // added to /metrics and /metrics/host
	hostOnlyCollectors []func(context.Context) Collector // added only to /metrics/host
	translate          Translator
	exemplars          Exemplars
}

// NewMetrics creates the metrics in a new registry. status is called on each scrape.
func NewMetrics(status func() Status) *Metrics {
	m := &Metrics{
		registry:       prometheus.NewRegistry(),
		buildDurations: metric.NewBuckets(0.0005, 13),
		pushDurations:  metric.NewBuckets(0.0002, 14),
	}
	m.registry.MustRegister(
		durationMetrics().Collector(func() *Metrics { return m }),
		statusMetrics().Collector(func() Status { return status().Normalized() }),
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return m
}

func (m *Metrics) ObserveBuild(d time.Duration) { m.buildDurations.Observe(d.Seconds()) }

// ObservePush records how long it took to send an update to nginx and get its acknowledgement.
func (m *Metrics) ObservePush(d time.Duration) {
	m.pushDurations.Observe(d.Seconds())
}

func (m *Metrics) Gatherer() prometheus.Gatherer { return m.registry }

func (m *Metrics) Serve(ctx context.Context, l net.Listener) error {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /metrics", m.serveDaemonScrape)
	mux.HandleFunc("GET /metrics/host", m.ServeHostScrape)
	return socket.Serve(ctx, l, mux)
}

func statusMetrics() metric.Table[Status] {
	return slices.Concat(
		daemonMetrics(), sourceMetrics(), syncMetrics(), nginxProcessMetrics(), stateLogMetrics(), healthCheckMetrics(),
		lossGuardMetrics(), podNetworkMetrics(), servedObjectMetrics(), componentMetrics(), configMetrics(), tracingMetrics(),
		tlsDependencyMetrics(),
		groupMetrics(), gradeMetrics(), conditionMetrics())
}

func daemonMetrics() metric.Table[Status] {
	return metric.Table[Status]{
		metric.GaugeVec("headgate_daemon_version_info",
			"Always 1. The labels give the version of the daemon, and the Go version that built it.",
			[]string{"version"}, func(s Status, emit metric.Emit) {
				emit(1, s.Version+" "+runtime.Version())
			}),
		metric.GaugeVec("headgate_unit_up",
			"1 while the unit (daemon, proxy, vip or stream) responds. The last two have no series if they are not running and not needed.",
			[]string{"unit"}, emitUnitsUp),
	}
}

func sourceMetrics() metric.Table[Status] {
	return metric.Table[Status]{
		metric.GaugeVec("headgate_source_synced",
			"1 after the daemon has read all objects from the source (cluster or manifests).",
			[]string{"source"}, func(s Status, emit metric.Emit) {
				emit(metric.Bool(s.Source.Synced), s.Source.Kind)
			}),
		metric.GaugeVec("headgate_source_healthy",
			"0 while the source cannot be read; the last state is still served.",
			[]string{"source"}, func(s Status, emit metric.Emit) {
				emit(metric.Bool(s.Source.Healthy), s.Source.Kind)
			}),
		metric.GaugeVec("headgate_source_age_seconds",
			"Time since the health of the source last changed.",
			[]string{"source"}, func(s Status, emit metric.Emit) {
				emit(max(0, s.Time.Sub(s.Source.Since).Seconds()), s.Source.Kind)
			}),
		metric.GaugeVec("headgate_source_credential_expiry_timestamp_seconds",
			"When the kubeconfig's token or client certificate expires, if it does.",
			[]string{"kind"}, func(s Status, emit metric.Emit) {
				if c := s.Source.Credential; c != nil {
					emit(float64(c.Expires.Unix()), c.Kind)
				}
			}),
		metric.GaugeVec("headgate_source_credential_expiring",
			"1 if the kubeconfig's credential expires within 30 days, unless it renews itself.",
			[]string{"kind"}, func(s Status, emit metric.Emit) {
				if c := s.Source.Credential; c != nil {
					emit(metric.Bool(s.CredentialExpiring()), c.Kind)
				}
			}),
	}
}

func syncMetrics() metric.Table[Status] {
	return metric.Table[Status]{
		metric.Gauge("headgate_reconcile_ready",
			"1 while the proxy is known to serve a complete desired state.",
			func(s Status) float64 { return metric.Bool(s.Ready) }),
		metric.Gauge("headgate_reconcile_degraded",
			"1 while `headgate status` says degraded.",
			func(s Status) float64 { return metric.Bool(len(s.Degraded()) > 0) }),
		metric.Gauge("headgate_reconcile_last_known_good",
			"1 while the host serves its stored last good state, because the daemon has not read the source completely since it started.",
			func(s Status) float64 { return metric.Bool(s.LastKnownGood) }),
		metric.Gauge("headgate_reconcile_last_known_good_age_seconds",
			"Age of the served state while headgate_reconcile_last_known_good is 1; 0 otherwise.",
			func(s Status) float64 {
				if s.LastKnownGoodState == nil || s.LastKnownGoodState.Pushed.IsZero() {
					return 0
				}
				return max(0, s.Time.Sub(s.LastKnownGoodState.Pushed).Seconds())
			}),
		metric.Gauge("headgate_reconcile_desired_revision",
			"Revision that the proxy should have.",
			func(s Status) float64 { return float64(s.Revision.Desired) }),
		metric.Gauge("headgate_reconcile_applied_revision",
			"Revision that the proxy acknowledged.",
			func(s Status) float64 { return float64(s.Revision.Applied) }),
		metric.Counter("headgate_reconcile_passes_total",
			"Sync runs, in which the daemon compares the desired state with that of the proxy.",
			func(s Status) float64 { return float64(s.Passes) }),
		metric.Counter("headgate_reconcile_failures_total",
			"Sync runs that ended in an error and were retried.",
			func(s Status) float64 { return float64(s.Failures) }),
	}
}

func nginxProcessMetrics() metric.Table[Status] {
	return metric.Table[Status]{
		metric.CounterVec("headgate_nginx_reloads_total",
			"Reloads of nginx by reason; a reload with two reasons counts under both.",
			[]string{"reason"}, func(s Status, emit metric.Emit) {
				for reason, n := range s.Reloads {
					emit(float64(n), reason)
				}
			}),
		metric.Gauge("headgate_nginx_workers",
			"nginx workers that report their state to the daemon.",
			func(s Status) float64 { return float64(len(s.Proxy.Workers)) }),
		metric.Counter("headgate_nginx_restarts_total",
			"Restarts of a managed nginx that had died.",
			func(s Status) float64 { return float64(s.Proxy.Restarts) }),
		metric.Gauge("headgate_nginx_reachable",
			"1 while the proxy's control socket answers.",
			func(s Status) float64 { return metric.Bool(s.Proxy.Reachable) }),
		metric.Counter("headgate_nginx_pushes_total",
			"State updates from the daemon that the proxy has acknowledged.",
			func(s Status) float64 { return float64(s.Pushes) }),
		metric.Gauge("headgate_nginx_dict_capacity_bytes",
			"Size of the shared memory in which the proxy keeps the state from the daemon.",
			func(s Status) float64 { return float64(s.Proxy.DictCapacityBytes) }),
		metric.Gauge("headgate_nginx_dict_free_bytes",
			"Size of the free pages in the shared memory that holds the proxy's state.",
			func(s Status) float64 { return float64(s.Proxy.DictFreeBytes) }),
	}
}

func stateLogMetrics() metric.Table[Status] {
	return metric.Table[Status]{
		metric.Gauge("headgate_statelog_size_bytes",
			"Size of the state log.",
			func(s Status) float64 { return float64(s.StateLog.SizeBytes) }),
		metric.Gauge("headgate_statelog_healthy",
			"0 while the state log cannot be written; traffic is not affected.",
			func(s Status) float64 { return metric.Bool(s.StateLog.Error == "") }),
	}
}

func healthCheckMetrics() metric.Table[Status] {
	return metric.Table[Status]{
		metric.GaugeVec("headgate_health_peers",
			"Endpoints with an active health check, by result: up, down, unknown (treated as up).",
			[]string{"state"}, func(s Status, emit metric.Emit) {
				emit(float64(s.HealthChecks.Up), "up")
				emit(float64(s.HealthChecks.Down), "down")
				emit(float64(s.HealthChecks.Unknown), "unknown")
			}),
		metric.Gauge("headgate_health_all_down",
			"Service ports whose endpoints all fail their health check. These endpoints still get requests.",
			func(s Status) float64 { return float64(len(s.HealthChecks.AllDown)) }),
		metric.CounterVec("headgate_health_checks_total",
			"Active health checks by outcome: succeeded, failed, void (the daemon was stalled, or had no descriptors or ports left).",
			[]string{"outcome"}, func(s Status, emit metric.Emit) {
				emit(float64(s.HealthChecks.Succeeded), "succeeded")
				emit(float64(s.HealthChecks.Failed), "failed")
				emit(float64(s.HealthChecks.Inconclusive), "void")
			}),
		metric.CounterVec("headgate_health_transitions_total",
			"How often the result of an endpoint's health check has changed, by new result: down, up.",
			[]string{"to"}, func(s Status, emit metric.Emit) {
				emit(float64(s.HealthChecks.WentDown), "down")
				emit(float64(s.HealthChecks.CameUp), "up")
			}),
		metric.Gauge("headgate_health_running",
			"Active health checks that are running.",
			func(s Status) float64 { return float64(s.HealthChecks.Running) }),
		metric.Gauge("headgate_health_late_seconds",
			"Delay of the active health checks; if it stays above zero, healthChecks.concurrency is too low.",
			func(s Status) float64 { return float64(s.HealthChecks.LateMs) / 1000 }),
	}
}

func lossGuardMetrics() metric.Table[Status] {
	return metric.Table[Status]{
		metric.GaugeVec("headgate_lossguard_held",
			"Objects that the source suddenly no longer lists, and that are still served: routes, endpoints, services, secrets.",
			[]string{"what"}, emitHeldDeletions),
		metric.Counter("headgate_lossguard_holds_total",
			"How often the loss guard kept objects that the source no longer listed.",
			func(s Status) float64 { return float64(s.LossGuard.Holds) }),
		metric.Gauge("headgate_lossguard_age_seconds",
			"Time since the source was last read successfully; 0 while the daemon is up to date with it.",
			func(s Status) float64 { return s.LossGuard.AgeSeconds }),
		metric.Gauge("headgate_lossguard_max_age_seconds",
			"Value of lossGuard.maxAge; 0 means no limit.",
			func(s Status) float64 { return s.LossGuard.MaxAgeSeconds }),
	}
}

func emitHeldDeletions(s Status, emit metric.Emit) {
	var before, now Amount
	if deletion := s.LossGuard.HeldDeletion; deletion != nil {
		before = deletion.Before
		now = deletion.Now
	}
	lostRoutes := max(0, before.Routes-now.Routes)
	lostGatewayRoutes := max(0, before.GatewayRoutes-now.GatewayRoutes)
	emit(float64(lostRoutes+lostGatewayRoutes), "routes")
	emit(float64(max(0, before.Endpoints-now.Endpoints)), "endpoints")
	emit(float64(max(0, before.Services-now.Services)), "services")
	emit(float64(max(0, before.Secrets-now.Secrets)), "secrets")
}

func podNetworkMetrics() metric.Table[Status] {
	return metric.Table[Status]{
		metric.GaugeVec("headgate_reach_nodes",
			"Nodes by the method that reaches their pods, counted for each address family: "+
				"existing, default, route, vxlan, nodeport, none (not reached).",
			[]string{"way"}, func(s Status, emit metric.Emit) {
				for _, way := range []reach.Way{reach.WayExisting, reach.WayDefault, reach.WayRoute, reach.WayVXLAN, reach.WayNodePort, reach.WayNone} {
					emit(float64(s.Reach.Ways[way]), string(way))
				}
			}),
		metric.Gauge("headgate_reach_dead_nodes",
			"Nodes on the same link that do not answer ARP or neighbor solicitations.",
			func(s Status) float64 { return float64(s.Reach.DeadNodes) }),
		metric.GaugeVec("headgate_reach_routes",
			"Routes to pods that the daemon has asked for, by state: installed, missing.",
			[]string{"state"}, func(s Status, emit metric.Emit) {
				emit(float64(s.Reach.Routes), "installed")
				emit(float64(s.Reach.MissingRoutes), "missing")
			}),
		metric.Gauge("headgate_reach_frozen",
			"1 while more than half of the nodes are lost: their endpoints are kept, and this host's health grade is lowered.",
			func(s Status) float64 { return metric.Bool(s.Reach.FreezeReason != "") }),
	}
}

func servedObjectMetrics() metric.Table[Status] {
	return metric.Table[Status]{
		metric.GaugeVec("headgate_build_problems",
			"Current errors and warnings of objects, by reason.",
			[]string{"reason"}, func(s Status, emit metric.Emit) {
				byReason := map[string]int{}
				for _, p := range s.Problems {
					byReason[p.Reason]++
				}
				for reason, n := range byReason {
					emit(float64(n), reason)
				}
			}),
		metric.Gauge("headgate_build_hosts",
			"Hosts that are served.",
			func(s Status) float64 { return float64(s.Counts.Hostnames) }),
		metric.Gauge("headgate_build_routes",
			"Routes that are served.",
			func(s Status) float64 { return float64(s.Counts.Routes) }),
		metric.Gauge("headgate_build_upstreams",
			"Service ports that are served.",
			func(s Status) float64 { return float64(s.Counts.Upstreams) }),
		metric.Gauge("headgate_build_peers",
			"Endpoints of all Service ports.",
			func(s Status) float64 { return float64(s.Counts.Endpoints) }),
		metric.Gauge("headgate_build_certificates",
			"Certificates that are served.",
			func(s Status) float64 { return float64(s.Counts.Certificates) }),
		metric.GaugeVec("headgate_build_certificate_expiry_timestamp_seconds",
			fmt.Sprintf("When a certificate expires, in Unix time. "+
				"Only the %d certificates that expire first are listed.", maxCertificates),
			[]string{"certificate"}, func(s Status, emit metric.Emit) {
				for _, c := range certificatesExpiringFirst(s) {
					emit(float64(c.NotAfter.Unix()), c.ID)
				}
			}),
		metric.GaugeVec("headgate_build_certificate_lifetime_seconds",
			fmt.Sprintf("Total validity period of a certificate. Only the %d certificates that expire first are listed.", maxCertificates),
			[]string{"certificate"}, func(s Status, emit metric.Emit) {
				for _, c := range certificatesExpiringFirst(s) {
					if !c.NotBefore.IsZero() {
						emit(float64(c.NotAfter.Unix()-c.NotBefore.Unix()), c.ID)
					}
				}
			}),
	}
}

// Status.Normalized has sorted the certificates by expiry.
func certificatesExpiringFirst(s Status) []Certificate {
	return s.Certificates[:min(len(s.Certificates), maxCertificates)]
}

func componentMetrics() metric.Table[Status] {
	return metric.Table[Status]{
		metric.GaugeVec("headgate_component_failures",
			"Current failures of a host feature, such as acme or webhook. A feature that works has no series.",
			[]string{"component"}, func(s Status, emit metric.Emit) {
				failures := map[string]float64{}
				for _, c := range s.FailedComponents {
					failures[c.Name]++
				}
				for name, count := range failures {
					emit(count, name)
				}
			}),
	}
}

func configMetrics() metric.Table[Status] {
	return metric.Table[Status]{
		metric.Gauge("headgate_config_refused",
			"1 while the configuration file on disk is invalid, and the last good version is in use.",
			func(s Status) float64 { return metric.Bool(s.RefusedConfig != "") }),
		metric.Gauge("headgate_config_pending_restarts",
			"Units that need a restart to apply a reloaded configuration.",
			func(s Status) float64 { return float64(len(s.PendingRestart)) }),
		metric.Gauge("headgate_config_refused_includes",
			"Files of nginx directives that are refused; their last good versions stay in force.",
			func(s Status) float64 { return float64(len(s.RefusedIncludes)) }),
		metric.Gauge("headgate_config_missing_includes",
			"Files of nginx directives that should be in force, but that nginx rejects in every version.",
			func(s Status) float64 { return float64(len(s.MissingIncludes)) }),
	}
}

func emitUnitsUp(s Status, emit metric.Emit) {
	emit(1, "daemon")
	emit(metric.Bool(s.Proxy.Reachable), "proxy")
	for unit, process := range map[string]*Process{"vip": s.VIPProcess, "stream": s.StreamProcess} {
		if process != nil {
			emit(metric.Bool(process.Error == ""), unit)
		}
	}
}

// MetricDoc describes one metric for the reference documentation.
type MetricDoc = metric.Doc

// MetricDocs lists the daemon's metrics, sorted by name. It omits the standard metrics of the Go runtime and the process.
func MetricDocs() []MetricDoc {
	docs := slices.Concat(statusMetrics().Docs(), durationMetrics().Docs(), proxyUpMetric().Docs())
	slices.SortFunc(docs, func(a, b MetricDoc) int { return strings.Compare(a.Name, b.Name) })
	return docs
}

func durationMetrics() metric.Table[*Metrics] {
	build := metric.Histogram("headgate_build_duration_seconds",
		"Time that the daemon needs to compute the proxy's state from the Kubernetes objects.",
		func(m *Metrics) *metric.Buckets { return m.buildDurations })
	push := metric.Histogram("headgate_nginx_push_duration_seconds",
		"Time from the first byte of a state update until the proxy acknowledges it.",
		func(m *Metrics) *metric.Buckets { return m.pushDurations })
	return metric.Table[*Metrics]{build, push}
}
