package intermediary_test

import (
	"net/http"
	"slices"
	"testing"

	"headgate/test/kit/httpclient"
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
