package monitoring

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"headgate/api/nginxmetrics"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
	"headgate/test/kit/viplab"
)

type prometheus struct {
	address string
	host    *host
}

// startPrometheus configures and starts Prometheus as docs/operations/monitoring.md describes for setups without the Prometheus Operator.
func startPrometheus(t *testing.T, h *host) *prometheus {
	t.Helper()
	p := &prometheus{product.FreeAddress(t), h}
	// The scrape configuration that headgate prints expects the token and the certificate under these file names.
	h.writeFile(t, "headgate-metrics.token", h.runCLI(t, 0, "token", "create", "prometheus", "--role", "metrics"))
	h.writeFile(t, "headgate-edge-1.crt", h.runCLI(t, 0, "scrape-config", "--format", "certificate"))
	// A scrape that times out on a busy machine only delays the test.
	config := fmt.Sprintf("global: {scrape_interval: 3s, evaluation_interval: 1s}\nrule_files: [%q]\nscrape_configs:\n%s\n",
		shippedFile(t, "alerts.yaml"), h.runCLI(t, 0, "scrape-config", "--format", "prometheus"))
	data := t.TempDir()
	product.Run(t, exec.Command("prometheus", "--config.file", h.writeFile(t, "prometheus.yml", config), "--storage.tsdb.path", data,
		"--web.listen-address", p.address), data)
	return p
}

func (p *prometheus) callAPI(path string, data any) error {
	return httpclient.Get(context.Background(), "http://"+p.address+"/api/v1/"+path).Decode(&struct{ Data any }{data})
}

// awaitData waits until each PromQL query returns a number. Meanwhile, it sends requests to the gateway, so that rates have data.
func (p *prometheus) awaitData(t *testing.T, queries ...string) {
	t.Helper()
	type series struct{ Value [2]any } // the timestamp, and the sample as a string
	for _, query := range queries {
		product.Eventually(t, func() error {
			var response struct{ Result []series }
			if err := p.callAPI("query?query="+url.QueryEscape(query), &response); err != nil {
				return fmt.Errorf("%s: %w", query, err)
			}
			if slices.ContainsFunc(response.Result, func(s series) bool { return s.Value[1] != "NaN" }) {
				return nil
			}
			p.host.request(t, "/")
			p.host.request(t, "/fail")
			return fmt.Errorf("%s has no data", query)
		})
	}
}

func (h *host) request(t *testing.T, path string) {
	t.Helper()
	h.HTTPClient().Get(t.Context(), "http://shop.test"+path).Must(t)
}

// spec must end with a comma unless it is empty.
func ingress(name, annotations, spec, service string) string {
	placeholders := strings.NewReplacer("$NAME", name, "$ANNOTATIONS", annotations, "$SPEC", spec, "$SERVICE", service)
	return placeholders.Replace(`{apiVersion: networking.k8s.io/v1, kind: Ingress,
 metadata: {name: $NAME, namespace: team, annotations: {$ANNOTATIONS}},
 spec: {ingressClassName: edge, $SPEC rules: [{host: $NAME.test,
     http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: $SERVICE, port: {number: 80}}}}]}}]}}`)
}

// startBusyHost starts a gateway that has data for every dashboard panel: a virtual IP (VIP), HTTP routes, TLS passthrough, a broken
// Ingress and a reload.
//
// On a real host, a separate process manages the VIP. The test runs that "VIP process" in its own network namespace, which is the second
// result, and makes it look like a part of the gateway's host.
func startBusyHost(t *testing.T) (*host, *viplab.Host) {
	t.Helper()
	lab := viplab.New(t, viplab.Config{
		Binary: product.Binary(), Proxy: viplab.GenerateProxy(t, product.Binary()), Hosts: []string{"a"}, VIPs: viplab.Web(""),
	})
	vipHost := lab.Hosts[0]
	vipHost.Settings = append(vipHost.Settings, "proxyTimeout: 10s") // so that a slow nginx on a busy machine is not considered hung
	lab.Start(t)
	lab.AwaitSettled(t)

	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/fail" {
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	t.Cleanup(backend.Close)
	h := newHost(t)
	const vipSettings = "vip: {interface: eth0, groups: [{name: web, addresses: [192.0.2.100, \"2001:db8::100\"]}]}\n"
	h.configure("allow: [127.0.0.0/8]", "", vipSettings)
	h.Write("team.yaml", product.Class("edge"), product.Service{Name: "web", Namespace: "team"}.At(backend.Listener.Addr().String()),
		product.TLSSecret("tls, namespace: team", testcert.Issue(nil, "shop", "shop.test")),
		ingress("shop", `nginx.ingress.kubernetes.io/ssl-redirect: "false"`, "tls: [{hosts: [shop.test], secretName: tls}],", "web"),
		ingress("vault", `nginx.ingress.kubernetes.io/ssl-passthrough: "true"`, "", "web"),
		ingress("broken", "", "", "missing"))
	h.Start()
	h.Settle(t)
	// Also export the metrics under ingress-nginx's names. Turning on gzip causes the reload of nginx.
	h.configure("allow: [127.0.0.0/8]", "ingressNginx: true", vipSettings+"gzip: {enabled: true}")
	h.runCLI(t, 0, "reload")
	h.Settle(t)
	// The daemon and the VIP process look for each other's socket in their own runtime folder. Here they have different runtime folders, so
	// connect those with two symlinks. Otherwise, neither process would find the other.
	vipFolder := filepath.Dir(vipHost.Socket())
	product.Must(t, os.Symlink(vipFolder, filepath.Join(h.RuntimeDir, "vip")))
	adminFolderOfLab := filepath.Join(filepath.Dir(vipFolder), "admin")
	product.Must(t, os.RemoveAll(adminFolderOfLab))
	product.Must(t, os.Symlink(filepath.Join(h.RuntimeDir, "admin"), adminFolderOfLab))
	return h, vipHost
}

// TestPrometheus checks the shipped dashboard and alert rules against a real Prometheus. A query such as `x == 1` has data only if the
// comparison holds, so awaitData also serves as an assertion.
func TestPrometheus(t *testing.T) {
	t.Parallel()
	h, vipHost := startBusyHost(t)
	p := startPrometheus(t, h)
	p.awaitData(t, `up{job="headgate",instance="Edge_1"} == 1`, `sum(headgate_unit_up) == 4`)

	t.Run("each query of the Grafana dashboard has data", func(t *testing.T) {
		var dashboard struct {
			Panels []struct{ Targets []struct{ Expr string } }
		}
		product.Must(t, json.Unmarshal([]byte(product.Read(t, shippedFile(t, "grafana.json"))), &dashboard))
		if len(dashboard.Panels) == 0 {
			t.Error("there are no panels")
		}
		for _, panel := range dashboard.Panels {
			for _, target := range panel.Targets {
				p.awaitData(t, strings.ReplaceAll(target.Expr, "$__rate_interval", "5m"))
			}
		}
	})

	t.Run("each rule is evaluated, and the broken Ingress is noticed", func(t *testing.T) {
		// The only critical alert that may fire is HeadgateManyErrors, because awaitData keeps requesting /fail.
		p.awaitData(t, `ALERTS{alertname="HeadgateObjectsWithProblems"}`, `absent(ALERTS{severity="critical",alertname!="HeadgateManyErrors"})`)
		product.Eventually(t, func() error {
			var response struct {
				Groups []struct {
					Rules []struct{ Name, Health, LastError string }
				}
			}
			if err := p.callAPI("rules", &response); err != nil {
				return err
			}
			for _, group := range response.Groups {
				for _, r := range group.Rules {
					if r.Health != "ok" {
						return fmt.Errorf("%+v", r)
					}
				}
			}
			return nil
		})
	})

	t.Run("a team finds its traffic by namespace", func(t *testing.T) {
		p.awaitData(t, `namespace:headgate_availability:ratio_rate5m{namespace="team"} < 1`,
			`namespace:headgate_request_duration_seconds:p99_5m{namespace="team"}`,
			`ALERTS{alertname="HeadgateRoutesFailing",namespace="team",kind="Ingress",ingress="team/shop"}`)
	})

	t.Run("the names and labels of ingress-nginx", func(t *testing.T) {
		for _, f := range nginxmetrics.Families() {
			p.awaitData(t,
				f.Name+`{controller_pod="Edge_1",controller_class="headgate.io/ingress",controller_namespace="headgate",namespace="headgate"}`)
		}
		// To keep the queries short, "@" stands for ingress-nginx's metric prefix, and "SHOP" for the labels of the Ingress shop. The scrape
		// configuration renames the label namespace of these metrics to exported_namespace.
		expand := strings.NewReplacer("@", "nginx_ingress_controller_", "SHOP",
			`exported_namespace="team",ingress="shop",host="shop.test",service="web"`).Replace
		p.awaitData(t,
			expand(`sum(@requests{SHOP,method="GET",status="500"}) == sum(headgate_proxy_requests_total{ingress="team/shop",status="500"})`),
			expand(
				`sum by (method) (@request_duration_seconds_count{SHOP,status="500"}) / sum by (method) (@request_duration_seconds_count{SHOP}) < 1`),
			expand(`histogram_quantile(0.5, sum by (le) (rate(@request_duration_seconds_bucket{SHOP}[5m])))`),
			expand(`histogram_quantile(0.5, sum by (le) (rate(@response_duration_seconds_bucket{SHOP}[5m])))`),
			expand(`@response_size_sum{SHOP} / @response_size_count{SHOP} > 50`),
			expand(`@ssl_expire_time_seconds{host="shop.test",secret_name="tls"} > time()`),
			// headgate's own metrics must keep their label namespace.
			`headgate_service_open_connections{namespace="team",exported_namespace=""}`,
		)
	})

	// /metrics has only the daemon's own metrics. /metrics/host also includes those of the VIP process.
	t.Run("on loopback, only the path of the whole host repeats the VIP process", func(t *testing.T) {
		scrape := func(path string) string { return get(t, http.StatusOK, nil, "http://"+h.Metrics+path, "") }
		if strings.Contains(scrape("/metrics"), "headgate_vip_active") {
			t.Error("a Prometheus that scrapes both processes would count each VIP twice")
		}
		product.AwaitText(t, "headgate_vip_active", func() string { return scrape("/metrics/host") })
	})

	t.Run("a unit that is down shows as such, and the others stay", func(t *testing.T) {
		vipHost.StopVIP(t)
		// "and on ()" requires all parts to have data at the same time, whatever their labels.
		p.awaitData(t, `ALERTS{alertname="HeadgateUnitDown",unit="vip"}`,
			`sum(headgate_unit_up) == 3 and on () headgate_proxy_workers and on () headgate_service_open_connections and on () `+
				`absent(headgate_vip_active)`)
	})
}
