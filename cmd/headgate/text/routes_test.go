package text

import (
	"fmt"
	"io"
	"testing"

	"github.com/google/go-cmp/cmp"

	"headgate/api/admin"
	"headgate/cmd/headgate/text/terminal"
	"headgate/gateway/model"
	"headgate/internal/health"
	"headgate/ops/routes"
	"headgate/test/kit/growth"
)

func TestRoutesFitTheTerminal(t *testing.T) {
	route := func(host model.HostName, path, object string, upstream model.UpstreamID) routes.Route {
		return routes.Route{
			Host: host, Type: model.PathPrefix, Path: path, TLS: true, Kind: "Ingress", Object: object,
			Backends: []routes.Backend{{Upstream: upstream, Peers: 1}},
		}
	}
	list := []routes.Route{
		route("grafana.example.com", "/", "monitoring/kube-prometheus-stack-grafana", "monitoring/kube-prometheus-stack-grafana/80"),
		route("shop.test", "/", "shop/web", "shop/web/80"),
		route("shop.test", "/cart", "shop/web", "shop/cart/80"),
		route("shop.test", "/pay", "shop/web", "shop-pay/api/80"),
	}
	list[2].Cause, list[2].Severity = "connection-refused", health.Critical
	list[3].Traffic.ErrorShare = 0.02
	printAt := func(width int, list []routes.Route) string {
		return printToString(t, func(w io.Writer, l []routes.Route) error { return Routes(terminal.Screen{Writer: w, Width: width}, l) }, list)
	}

	const byObject = `Ingress monitoring/kube-prometheus-stack-grafana
  grafana.example.com  / (TLS)  no failures seen
    kube-prometheus-stack-grafana/80 (1 pod)
Ingress shop/web
  shop.test  / (TLS)      web/80 (1 pod)           no failures seen
  shop.test  /cart (TLS)  cart/80 (1 pod)          connection-refused (error)
  shop.test  /pay (TLS)   shop-pay/api/80 (1 pod)  2.0% 5xx
`
	if diff := cmp.Diff(byObject, printAt(80, list)); diff != "" {
		t.Errorf("at 80 columns (-want +got):\n%s", diff)
	}
	const table = `HOSTNAME   PATH  TLS  SERVICE PORTS   OBJECT            STATE
shop.test  /     yes  web/80 (1 pod)  Ingress shop/web  no failures seen
`
	if diff := cmp.Diff(table, printAt(80, list[1:2])); diff != "" {
		t.Errorf("with short names (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff(printAt(200, list), printToString(t, Routes, list)); diff != "" {
		t.Errorf("a pipe must get the table of a wide terminal (-terminal +pipe):\n%s", diff)
	}
}

func TestProblemsOfManyRoutesArePrintedInLinearTime(t *testing.T) {
	growth.ExpectLinear(t, 16_000, func(size int) func() {
		list := make([]routes.Route, size)
		for i := range list {
			list[i].Problems = []admin.Problem{{Kind: "Ingress", Namespace: "shop", Name: fmt.Sprintf("app%05d", i)}}
		}
		return func() { printToString(t, RoutesWithProblems, list) }
	})
}
