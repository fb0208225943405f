package nginxmetrics

import (
	"strings"
	"testing"

	"headgate/api/admin"
	"headgate/gateway/filter/canary"
	"headgate/gateway/model"
)

// ingress-nginx counts a canary's requests under its main Ingress, and Flagger selects them with {ingress="web",canary!=""}.
// Here "web" is the main Ingress, and "next" is its canary.
func TestACanaryIsCountedUnderItsMainIngress(t *testing.T) {
	const proxy = `#route/2|0|0|0|0|GET/200=7||a.test|shop/web|primary|80
#route/2|0|0|0|0|GET/500=2||a.test|shop/next|preview|80
`
	next := canary.Canary{From: [5]string{"Ingress", "shop", "next", "preview", "80"}} // kind, namespace, name, Service and port
	served := &model.Model{Hosts: []*model.Host{{Name: "a.test", Routes: []*model.Route{{
		Source:  model.Source{Kind: "Ingress", Namespace: "shop", Name: "web", Service: "primary", Port: "80"},
		Filters: []model.Filter{canary.Filter{List: []canary.Canary{next}}},
	}}}}}
	got := translate(t, proxy, admin.Status{}, served)
	const common = `…,host="a.test",ingress="web",kind="Ingress",method="GET",namespace="shop",port="80"`
	for _, want := range []string{
		`{` + common + `,service="primary",status="200"} 7`,
		`{canary="shop-preview-80",canary_ingress="next",` + common + `,service="preview",status="500"} 2`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("no %s in:\n%s", want, got)
		}
	}
}
