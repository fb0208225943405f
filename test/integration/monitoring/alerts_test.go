package monitoring

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/product"
)

// shippedFile returns the path of a file that headgate's packages install for Prometheus or Grafana.
func shippedFile(t *testing.T, name string) string {
	t.Helper()
	product.DependOnSources(t, "docs/operations")
	path, err := filepath.Abs("../../../docs/operations/" + name)
	product.Must(t, err)
	return path
}

// alertCase is a set of time series, and the alert that they should fire.
type alertCase struct {
	// alert is the alert's name without the prefix "Headgate". It is empty if no alert should fire.
	alert string
	// series lists the time series, separated by "; ". In "a 3; b 0+10", the metric a is always 3, while b starts at 0 and grows by 10
	// every minute.
	series string
}

// alertScenarios each simulate 20 minutes, with one sample per minute. promtool creates a database for each scenario, which is slow,
// so cases share a scenario where possible.
var alertScenarios = map[string][]alertCase{
	// These series come close to an alert's condition, but must not fire it. For example, the alert for the disk fires at 85%.
	"all is well": {
		{"", resourceAt("disk", 84)},
		{"", `headgate_nginx_worker_crashes_total 3; headgate_host_conditions{code="HostDrained"} 1`},
		{"", `headgate_cluster_problems 1; headgate_cluster_missing_services 3; headgate_cluster_in_use 0`},
		{"", `headgate_host_grade{grade="current"} 1; headgate_host_grade{grade="stale"} 0`},
		{"", `up{job="headgate"} 1; up{job="other"} 0; headgate_unit_up{unit="vip"} 1`},
		{"", `headgate_vip_active{instance="a",vip="web"} 1; headgate_vip_active{instance="b",vip="web"} 0`},
		{"", `headgate_vip_active{site="prod",vip="control-plane"} 1; headgate_vip_active{site="test",vip="control-plane"} 1`},
		// With ECMP, a VIP is meant to be active on several hosts.
		{
			"",
			`headgate_vip_active{instance="a",vip="ecmp"} 1; headgate_vip_active{instance="b",vip="ecmp"} 1; ` +
				`headgate_vip_ecmp{instance="a",vip="ecmp"} 1`,
		},
		// A certificate's alert fires in the last sixth of its lifetime, and at most 30 days before it expires. The two numbers are the
		// lifetime and the remaining time, in hours.
		{"", certificateWith("@acme/renewed-daily.test", 24, 8)},
		{"", certificateWith("shop/short-lived", 6*24, 48)},
		{"", certificateWith("shop/ten-years", 3650*24, 40*24)},
		// A proxy that is not ready matters only on a host that has VIPs.
		{"", `headgate_vip_proxy_ready{instance="without-vips"} 0`},
		// Only 1% of the requests get a 5xx status. A 404 does not count as an error.
		{"", `headgate_proxy_requests_total{status="404"} 0+99; headgate_proxy_requests_total{status="502"} 0+1`},
		// A drained host gets only the health checks of a DNS provider, and answers them with 503.
		{
			"",
			`headgate_proxy_requests_total{instance="drained",status="503"} 0+6; ` +
				`headgate_proxy_failures_total{instance="drained",reason="fixed-response"} 0+6`,
		},
	},
	// No scraped host has the VIP. The unscraped host a may own it, so VIPNotOnOneHost must not fire.
	"the owner is not scraped": {{"HostNotScraped", `up{job="headgate",instance="a"} 0; headgate_vip_active{instance="b",vip="web"} 0`}},
	"one site does not excuse another": {
		{"HostNotScraped", `up{job="headgate",site="test"} 0; headgate_vip_active{site="test",vip="web"} 1`},
		{"VIPNotOnOneHost", `headgate_vip_active{site="prod",vip="web"} 0`},
	},
	"all is wrong": {
		{"VIPConflict", `headgate_host_conditions{code="VIPConflict"} 1`},
		{"UnitDown", `headgate_unit_up{unit="vip"} 0; headgate_unit_up{unit="proxy"} 0`},
		{"VIPWithoutOwner", `headgate_vip_owned 0`},
		{
			"VIPNotOnOneHost",
			`headgate_vip_active{instance="a",vip="twice"} 1; headgate_vip_active{instance="b",vip="twice"} 1; ` +
				`headgate_vip_ecmp{instance="a",vip="twice"} 0`,
		},
		{"VIPNotOnOneHost", `headgate_vip_active{instance="a",vip="nowhere"} 0; up{job="headgate"} 1`},
		{"VIPHookFailing", `headgate_vip_hook_failing{vip="web"} 1; headgate_vip_hook_failing{vip="mail"} 0`},
		{"ProxyNotReady", `headgate_vip_proxy_ready{instance="a"} 0`},
		{"ProxyNotReporting", `headgate_proxy_up 0`},
		{"StateIncomplete", `headgate_reconcile_ready 0`},
		{"MostNodesLost", `headgate_reach_frozen 1`},
		{"HostNotCurrent", `headgate_host_grade{grade="stale"} 1; headgate_host_grade{grade="current"} 0`},
		{"ServicePortFailed", `headgate_service_states{state="failed"} 1`},
		{"ManyErrors", `headgate_proxy_requests_total{status="200"} 0+90; headgate_proxy_requests_total{status="502"} 0+10`},
		{"Degraded", `headgate_reconcile_degraded 1; headgate_vip_degraded 1`},
		{"ConfigurationRefused", `headgate_config_refused 1`},
		{"DirectivesMissing", `headgate_config_missing_includes 1`},
		{"SourceUnreadable", `headgate_source_healthy 0`},
		{"CredentialExpiring", `headgate_source_credential_expiring{kind="token"} 1`},
		{"ClusterHasProblems", `headgate_cluster_problems{cluster="a"} 1; headgate_cluster_in_use{cluster="a"} 1`},
		{"ClusterLacksServices", `headgate_cluster_missing_services{cluster="b"} 2; headgate_cluster_in_use{cluster="b"} 1`},
		{"ClusterCredentialExpiring", `headgate_cluster_credential_expiring 1; headgate_cluster_home 0`},
		{"DeletionHeld", `headgate_lossguard_held{what="routes"} 40`},
		{"PodsNotReached", `headgate_reach_nodes{way="none"} 1`},
		{"OutOfAddresses", `headgate_service_pool_addresses{state="free"} 0`},
		{"ObjectsWithProblems", `headgate_build_problems{reason="BackendNotFound"} 1`},
		{"CertificateExpiresSoon", certificateWith("@acme/renewed-daily.test", 24, 3)},
		{"CertificateExpiresSoon", certificateWith("@acme/usual.test", 90*24, 12*24)},
		{"TLSDependencyExpiresSoon", `headgate_build_tls_dependency_warning_timestamp_seconds{kind="client-ca",object="Secret shop/clients"} 60`},
		{"CertificateOrderFails", `headgate_acme_certificates{state="failing"} 1`},
		{"ManyReloads", `headgate_nginx_reloads_total 0+1`},
		{"UpstreamUnhealthy", `headgate_proxy_upstream_panic 1`},
		{"RetryBudgetUsedUp", `headgate_proxy_retries_denied_total 0+1`},
		{"MemberNotHeard", `headgate_vip_peer_alive 0`},
		{"HostsDiffer", `headgate_group_differing_hosts{part="configuration"} 1; headgate_group_differing_hosts{part="version"} 0`},
		{"CountsNotShared", `headgate_group_hosts_behind 1`},
		{"FlowTableFull", `headgate_vip_unrecorded_packets_total 0+1`},
		{"BGPSessionDown", `headgate_bgp_session_up 0; headgate_bgp_bfd_up 0`},
		{"WorkersCrash", `headgate_nginx_worker_crashes_total 0+1`},
		{"ProxyUpdateFailed", `headgate_nginx_update_pending{reason="failed"} 1`},
		{"ProxyUpdatePending", `headgate_nginx_update_pending{reason="group"} 1; headgate_nginx_update_pending{reason="disabled"} 0`},
		{"ManyRetries", `headgate_host_conditions{code="ManyRetries"} 1`},
		{"WorkerHung", `headgate_host_conditions{code="WorkerHung"} 1`},
		{"MostBackendsLost", `headgate_host_conditions{code="MostRoutesLost"} 1`},
		{"MostBackendsLost", `headgate_host_conditions{code="MostEndpointsLost"} 1`},
		{"MostBackendsLost", `headgate_host_conditions{code="NoEndpoints"} 1`},
		// A route has one alert, however many hosts report it.
		{"RoutesFailing", `headgate_route_failing{instance="a",ingress="shop/web"} 1; headgate_route_failing{instance="b",ingress="shop/web"} 1`},
		{"PodsNotReady", `headgate_host_conditions{code="PodsNotReady"} 1`},
		{"RoutesFailing", `headgate_route_failing{instance="a",ingress="blog/web"} 1`},
		{"PluginTaskFailing", `headgate_host_conditions{code="PluginTaskFailing"} 1`},
		{"BuildsSlow", `headgate_host_conditions{code="BuildSlow"} 1`},
		{"PermissionMissing", `headgate_host_conditions{code="PermissionMissing"} 1`},
		{"ResourceExhausted", `headgate_resource_exhausted 1`},
		{"ConnectionsDropped", `headgate_proxy_connections_dropped_total 0+1`},
		{"StoreOverflows", `headgate_proxy_store_overflows_total 0+1`},
		{"LogLinesDropped", `headgate_proxy_log_lines_dropped_total 0+1`},
		{"LowOnConnections", resourceAt("connections", 90)},
		{"LowOnFileDescriptors", resourceAt("file-descriptors", 90)},
		{"LowOnConntrack", resourceAt("conntrack", 90)},
		{"LowOnMemory", resourceAt("memory", 60)},
		{"LowOnSourcePorts", resourceAt("source-ports", 90)},
		{"LowOnDisk", resourceAt("disk", 90)},
		{"LowOnBodySpace", resourceAt("body-space", 90)},
		{"LowOnSharedMemory", resourceAt("shared-dict", 90)},
		{"LowOnStore", resourceAt("store", 90)},
		{"SpansDropped", `headgate_tracing_dropped_total 0+1`},
	},
}

func resourceAt(kind string, percent int) string {
	return fmt.Sprintf("headgate_resource_used{resource=%q} %d; headgate_resource_limit{resource=%[1]q} 100", kind, percent)
}

// certificateWith returns the series of a certificate with the given total and remaining lifetime, in hours.
// promtool's clock starts at Unix time 0, so the expiry timestamp equals the remaining seconds. An ID that starts with "@acme/" is a
// certificate that headgate orders itself.
func certificateWith(id string, lifetimeHours, hoursLeft int) string {
	const gauge = "headgate_build_certificate_%s_seconds{certificate=%q} %d"
	return fmt.Sprintf(gauge+"; "+gauge, "lifetime", id, lifetimeHours*3600, "expiry_timestamp", id, hoursLeft*3600)
}

type object = map[string]any

func promtoolTest(name string, cases []alertCase) object {
	var input, firing []object
	casesByAlert := map[string]int{}
	for _, c := range cases {
		casesByAlert[c.alert]++
		for series := range strings.SplitSeq(c.series, "; ") {
			nameAndLabels, values, _ := strings.Cut(series, " ")
			if !strings.Contains(values, "+") {
				values += "+0"
			}
			input = append(input, object{"series": nameAndLabels, "values": values + "x20"}) // in promtool, "0+5x20" is 0, 5, 10, … for 20 steps
		}
	}
	delete(casesByAlert, "")
	for alert, n := range casesByAlert {
		firing = append(firing, object{"labels": `{alertname="Headgate` + alert + `"}`, "value": n})
	}
	return object{"name": name, "interval": "1m", "input_series": input, "promql_expr_test": []object{
		{"expr": `count by (alertname) (ALERTS{alertstate="firing"})`, "eval_time": "20m", "exp_samples": firing},
	}}
}

func runRuleTests(t *testing.T, tests ...object) {
	t.Helper()
	text, err := json.Marshal(object{"rule_files": []string{shippedFile(t, "alerts.yaml")}, "tests": tests})
	product.Must(t, err)
	file := filepath.Join(t.TempDir(), "tests.yaml")
	product.Replace(t, file, string(text)) // JSON is valid YAML
	promtool(t, "test", "rules", file)
}

func TestEachAlertFiresInItsSituation(t *testing.T) {
	t.Parallel()
	rules := shippedFile(t, "alerts.yaml")
	promtool(t, "check", "rules", "--lint-fatal", rules)
	var tests []object
	var all []alertCase
	for name, cases := range alertScenarios {
		tests = append(tests, promtoolTest(name, cases))
		all = append(all, cases...)
	}
	runRuleTests(t, tests...)
	for _, m := range regexp.MustCompile(`alert: Headgate(\w+)`).FindAllStringSubmatch(product.Read(t, rules), -1) {
		if !slices.ContainsFunc(all, func(s alertCase) bool { return s.alert == m[1] }) {
			t.Errorf("Headgate%s has no test case", m[1])
		}
	}
}
