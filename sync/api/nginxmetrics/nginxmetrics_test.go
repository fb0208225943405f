package nginxmetrics

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/common/expfmt"
	prometheus "github.com/prometheus/common/model"

	"headgate/gateway/model"
	"headgate/sync/api/admin"
)

const controllerLabels = `controller_namespace="n",controller_class="c",controller_pod="p"`

// translate returns the samples, without the prefix and the labels that all have.
func translate(t *testing.T, proxy string, s admin.Status, m *model.Model) string {
	t.Helper()
	text := string(Controller{"n", "c", "p"}.Translate([]byte(proxy), s, m))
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

func TestTranslate(t *testing.T) {
	const proxy = `# TYPE headgate_proxy_requests_total counter
headgate_proxy_requests_total{host="a\",ingress=\"x/y",kind="Ingress",ingress="shop/web",service="other/web",method="GET",status="200"} 7
headgate_proxy_requests_total{host="",kind="",ingress="",service="a/b",method="GET",status="404"} 3
headgate_proxy_request_duration_seconds_bucket{host="b",ingress="shop/web",le="+Inf"} 7
headgate_proxy_connections{state="active"} 2
headgate_proxy_workers 2
headgate_proxy_sent_bytes_total{host="cut`
	served := &model.Model{
		Hosts: []*model.Host{
			{Name: "a.test", Certificate: "shop/tls"}, {Name: "a.test", Certificate: "shop/tls"}, {Name: "b.test"}, {Name: "c.test", Certificate: "shop/broken"},
		},
		Certificates: []*model.Certificate{{ID: "shop/tls", NotAfter: time.Unix(2e9, 0)}, {ID: "shop/broken", Keep: true}},
	}
	const route = `{…,host="a\",ingress=\"x/y",kind="Ingress",namespace="shop",ingress="web",service="other/web",method="GET",status="200"} 7`
	const want = `requests` + route + `
request_duration_seconds_bucket{…,host="b",namespace="shop",ingress="web",le="+Inf"} 7
request_duration_seconds_count` + route + `
nginx_process_connections{…,state="active"} 2
success{…} 3
config_hash{…} 0
config_last_reload_successful{…} 1
config_last_reload_successful_timestamp_seconds{…} 1000
ssl_expire_time_seconds{…,host="a.test",namespace="shop",secret_name="tls"} 2000000000
`
	s := admin.Status{Started: time.Unix(1000, 0), Reloads: map[string]uint64{"a": 1, "b": 2}}
	if diff := cmp.Diff(want, translate(t, proxy, s, served)); diff != "" {
		t.Error(diff)
	}
}

func TestAFailedReloadAndTheProcesses(t *testing.T) {
	s := admin.Status{LastReload: &admin.Reload{Error: "refused"}, Proxy: admin.Proxy{Reachable: true, MasterPID: os.Getpid()}}
	got := translate(t, "", s, new(model.Model))
	if !strings.Contains(got, "config_last_reload_successful{…} 0\n") || strings.Contains(got, "timestamp") || !strings.Contains(got, "num_procs{…} 1\n") {
		t.Error(got)
	}
}
