package intermediary_test

import (
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

func TestAPodsHSTSPassesWhereHeadgateSetsNone(t *testing.T) {
	const name, ofPod, ofHeadgate = "Strict-Transport-Security", "max-age=1", "max-age=31536000; includeSubDomains"
	modifier := func(edit string) options {
		return options{isRoute: true, rule: "filters: [{type: ResponseHeaderModifier, responseHeaderModifier: {" + edit + "}}]"}
	}
	snippet := func(text string) options {
		return options{annotations: []string{"configuration-snippet: '" + text + "'"}}
	}
	for want, kinds := range map[string]map[string]options{
		ofPod: {
			"route":            {isRoute: true},
			"route with h2c":   {isRoute: true, portFields: "appProtocol: kubernetes.io/h2c"},
			"route with cache": {isRoute: true, policy: "cache: {ttl: 1m}"},
			"other filter":     modifier("remove: [X-Other]"),
		},
		ofHeadgate:  {"Ingress": {}, "hidden by a snippet": snippet("proxy_hide_header " + name + ";")},
		"max-age=2": {"set": modifier("set: [{name: " + name + ", value: max-age=2}]"), "snippet": snippet("add_header " + name + " max-age=2;")},
		"":          {"removed": modifier("remove: [" + name + "]")},
	} {
		withDefaults.Get(t).forEachSite(t, kinds, func(t *testing.T, s *site) {
			s.serve(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set(name, ofPod) })
			for _, protocol := range []httpclient.Protocol{httpclient.HTTP1, httpclient.HTTP2} {
				got := s.client(protocol).Get(t.Context(), s.url("/")).Must(t)
				values := got.Header.Values(name)
				if got.Status != http.StatusOK || (want == "" && values != nil) || (want != "" && !slices.Equal(values, []string{want})) {
					t.Errorf("%s: %d with %q, want %q", got.Proto, got.Status, values, want)
				}
			}
		})
	}
}

// Browsers obey only the first header, so a pod must not be able to lift what the administrator has set.
func TestTheAdministratorsHSTSComesFirst(t *testing.T) {
	const name, ofAdministrator = "Strict-Transport-Security", "max-age=600"
	dir := product.PublicDir(t)
	product.Must(t, os.Mkdir(filepath.Join(dir, "server"), 0o755))
	product.Replace(t, filepath.Join(dir, "server", "hsts.conf"), "add_header "+name+" "+ofAdministrator+" always;")
	g := startGateway(t, 8180, 8543, "")
	g.Settle(t)
	product.Replace(t, g.Config, strings.Replace(product.Read(t, g.Config), "proxy: {", "proxy: {includeDir: "+dir+", ", 1))
	product.Must(t, g.Command("reload").Run())
	kinds := map[string]options{"Ingress": {}, "route": {isRoute: true}, "route with cache": {isRoute: true, policy: "cache: {ttl: 1m}"}}
	g.forEachSite(t, kinds, func(t *testing.T, s *site) {
		s.serve(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set(name, "max-age=0") })
		if got := s.HTTPClient().Get(t.Context(), s.url("/")).Must(t); got.Header.Get(name) != ofAdministrator {
			t.Errorf("got %d with %q, want %q first", got.Status, got.Header.Values(name), ofAdministrator)
		}
	})
}
