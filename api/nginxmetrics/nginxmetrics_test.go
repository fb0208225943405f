package nginxmetrics

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/common/expfmt"
	prometheus "github.com/prometheus/common/model"

	"headgate/api/admin"
	"headgate/api/proxymetrics"
	"headgate/gateway/model"
)

const controllerLabels = `controller_class="c",controller_namespace="n",controller_pod="p"`

// translate converts a response of the proxy, in which "|" stands for a tab, to ingress-nginx sample lines. It removes the common prefix of
// the names, and replaces controllerLabels by "…".
func translate(t *testing.T, proxyResponse string, status admin.Status, served *model.Model) string {
	t.Helper()
	report, err := proxymetrics.Parse([]byte(strings.ReplaceAll(proxyResponse, "|", "\t")))
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	w := proxymetrics.NewWriter(&out)
	Controller{Namespace: "n", Class: "c", Pod: "p"}.Translate(w, report, status, served)
	w.Flush()
	text := out.String()
	parser := expfmt.NewTextParser(prometheus.LegacyValidation)
	if _, err := parser.TextToMetricFamilies(strings.NewReader(text)); err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	var samples strings.Builder
	for line := range strings.Lines(text) {
		if sample, found := strings.CutPrefix(line, prefix); found {
			samples.WriteString(strings.Replace(sample, controllerLabels, "…", 1))
		}
	}
	return samples.String()
}

// The first route has the hostname `a",ingress="x/y`, which tries to inject a label and must be escaped. The second route has an empty
// Ingress field, so it counts requests that have matched no Ingress, and must be omitted.
func TestTranslate(t *testing.T) {
	const proxyResponse = `#route/2|0|0|0|0|GET/200=7||a",ingress="x/y|shop/web|other/web|80
#route/2|0|0|0|0|GET/404=3||||a/b
headgate_proxy_connections{state="active"} 2
headgate_proxy_workers 2
`
	// Only a.test gets a series for its certificate, and it gets only one although it is listed twice. b.test has no certificate. The Secret
	// of c.test is invalid, so its certificate has only the flag Keep, which tells the proxy to keep the previous version.
	served := &model.Model{
		Hosts: []*model.Host{
			{Name: "a.test", Certificate: "shop/tls"}, {Name: "a.test", Certificate: "shop/tls"}, {Name: "b.test"},
			{Name: "c.test", Certificate: "shop/broken"},
		},
		Certificates: []*model.Certificate{{ID: "shop/tls", NotAfter: time.Unix(2e9, 0)}, {ID: "shop/broken", Keep: true}},
	}
	const labelsAndCount = `{…,host="a\",ingress=\"x/y",ingress="web",kind="Ingress",method="GET",` +
		`namespace="shop",port="80",service="other/web",status="200"} 7`
	const want = `requests` + labelsAndCount + `
request_duration_seconds_count` + labelsAndCount + `
nginx_process_connections{…,state="active"} 2
success{…} 3
config_hash{…} 0
config_last_reload_successful{…} 1
config_last_reload_successful_timestamp_seconds{…} 1000
ssl_expire_time_seconds{…,host="a.test",namespace="shop",secret_name="tls"} 2000000000
`
	// "success" is the sum of the reloads for all reasons, 1 + 2. The status has no last reload, so the start time serves as its timestamp.
	status := admin.Status{Started: time.Unix(1000, 0), Reloads: map[string]uint64{"a": 1, "b": 2}}
	if diff := cmp.Diff(want, translate(t, proxyResponse, status, served)); diff != "" {
		t.Error(diff)
	}
}

func TestAFailedReloadAndTheProcesses(t *testing.T) {
	status := admin.Status{LastReload: &admin.Reload{Error: "refused"}, Proxy: admin.Proxy{Reachable: true, MasterPID: os.Getpid()}}
	got := translate(t, "", status, new(model.Model))
	if !strings.Contains(got, "config_last_reload_successful{…} 0\n") || strings.Contains(got, "timestamp") {
		t.Errorf("want a failed reload, and no timestamp of a successful one:\n%s", got)
	}
	if !strings.Contains(got, "num_procs{…} 1\n") {
		t.Errorf("want one process, the test itself, which stands in for nginx:\n%s", got)
	}
}

// The route has received 10 bytes and sent 20. Its requests took 30 ms in total: 3 are in the first histogram bucket, and 4 in the second.
// Its 6 upstream responses took 25 ms.
func TestHistogramsAndSizes(t *testing.T) {
	got := translate(t, "#route/2|10|20|30 3 4|25 6|||b|shop/web|s|80\n", admin.Status{}, new(model.Model))
	got = strings.ReplaceAll(got, `…,host="b",ingress="web",kind="Ingress",namespace="shop",port="80",service="s"`, "…")
	for _, want := range []string{
		`request_duration_seconds_bucket{…,le="0.005"} 3`, `request_duration_seconds_bucket{…,le="+Inf"} 7`,
		`request_duration_seconds_sum{…} 0.03`, `response_duration_seconds_bucket{…,le="+Inf"} 6`,
		`response_duration_seconds_sum{…} 0.025`, `response_duration_seconds_count{…} 6`,
		`request_size_sum{…} 10`, `request_size_count{…} 7`, `response_size_sum{…} 20`, `response_size_count{…} 7`,
	} {
		if !strings.Contains(got, want+"\n") {
			t.Errorf("no %s in:\n%s", want, got)
		}
	}
}

func TestHistogramsKeepTheBoundsOfIngressNginx(t *testing.T) {
	const response = "#route/2|0|0|0 1 0 0 0 0 0 0 0 0 0 0 4 2 1 2|0|||a.test|shop/web|web|80\n"
	got := translate(t, response, admin.Status{}, &model.Model{})
	const boundsOfIngressNginx = 12
	if strings.Count(got, `le="`) != boundsOfIngressNginx || !strings.Contains(got, `le="10"} 1`+"\n") ||
		!strings.Contains(got, `le="+Inf"} 10`+"\n") {
		t.Errorf("got:\n%s", got)
	}
}
