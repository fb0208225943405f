package nginx_test

import (
	"os"
	"path/filepath"
	"testing"

	"headgate/gateway/filter/inspection"
	"headgate/gateway/filter/respond"
	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

// The Core Rule Set has such rules from paranoia level 2 on.
func TestModSecurityReplacesNoResponseOfTheGateway(t *testing.T) {
	t.Parallel()
	if len(product.ProxyVariables()) > 0 {
		t.Skip("the ModSecurity module does not fit the proxy that HEADGATE_TEST_PROXY names")
	}
	const module = "/usr/lib/nginx/modules/ngx_http_modsecurity_module.so"
	needs.OrSkip(t, needs.File(module, "make deps"))
	p := startProxy(t, defaultSettings())
	p.layout.ModSecurity, p.layout.CoreRules = module, filepath.Join(product.PublicDir(t), "rules.conf")
	product.Must(t, os.WriteFile(p.layout.CoreRules, []byte(`SecRule RESPONSE_STATUS "@eq 200" "id:950001,phase:3,nolog,deny,status:403"
SecRule RESPONSE_STATUS "@eq 503" "id:950002,phase:4,nolog,deny,status:403"
`), 0o644))
	firewall := model.Firewall{Enabled: true, Block: true, CoreRules: true}
	inspectedRoute := func(path string, filters ...model.Filter) *model.Route {
		route := newRoute(model.PathPrefix, path, "d/a/80")
		route.Profile = model.Profile{Steps: true, Firewall: firewall, ErrorPages: model.NewStatuses([]int{403})}
		route.Filters = append(filters, inspection.Filter{Firewall: firewall})
		return route
	}
	p.model.Upstreams = sorted.Of(newUpstream("d/a/80", startBackend(t, "a")))
	p.model.Hosts = []*model.Host{newHost("a.test",
		inspectedRoute("/headers", respond.Filter{Status: 200, Body: "own", ContentType: "text/plain"}),
		inspectedRoute("/body", respond.Filter{Status: 503, Body: "own", ContentType: "text/plain"}),
		inspectedRoute("/"),
	)}
	p.reload()
	p.push()
	for path, status := range map[string]int{"/headers": 200, "/body": 503} {
		if got := p.get("a.test", path); got.Status != status || got.Body != "own" || got.Header.Get("X-Headgate-Own-Response") != "" {
			t.Errorf("%s: got %d %q with %v", path, got.Status, got.Body, got.Header)
		}
	}
	if got := p.get("a.test", "/"); got.Status != 403 {
		t.Errorf("the backend's response is not inspected: got %d", got.Status)
	}
}
