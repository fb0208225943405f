package gatewayapi_test

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
)

// listOf returns a YAML list with n copies of entry. Each "#" is replaced by the index of the copy.
func listOf(n int, entry string) string {
	entries := make([]string, n)
	for i := range entries {
		entries[i] = strings.ReplaceAll(entry, "#", fmt.Sprint(i))
	}
	return "[" + strings.Join(entries, ", ") + "]"
}

// One route attaches to four Gateways, of which only g2 presents a client certificate to backends.
// The first two must share the translated route, and only g2 may get the private key.
func TestOnlyGatewaysWithoutAClientCertificateShareRules(t *testing.T) {
	s := newScene(t)
	for i, tls := range []string{"", "", "backend: {clientCertificateRef: {name: cert}}", ""} {
		s.Spec(fmt.Sprint("Gateway a/g", i), "gatewayClassName: us",
			fmt.Sprintf("listeners: [{name: l, port: 100%d, protocol: HTTP}], tls: {%s}", i, tls))
	}
	s.putTLSPolicy("policy", "", systemCAValidation)
	s.Spec("HTTPRoute a/r", "parentRefs: "+listOf(4, "{name: g#}"), "rules: [{backendRefs: [{name: app, port: 80}]}]")
	m := s.Build().Model
	hosts := m.Hosts
	if len(hosts) != 4 || hosts[0].Routes[0] != hosts[1].Routes[0] {
		t.Fatalf("the first two of %d hosts do not share their route", len(hosts))
	}
	for i, host := range hosts {
		if _, tls := deliveryOf(m, host); (len(tls.Key) > 0) != (i == 2) {
			t.Errorf("%s has a client key of %d bytes", host.Name, len(tls.Key))
		}
	}
}

// These routes are valid by the CRDs, but their lists (parents, listeners, host names, matches, backends, filters) multiply to millions
// of combinations. Translating them must stay cheap, because it blocks all other updates. Allocated memory measures the work.
func TestHugeRoutesTranslateWithBoundedWork(t *testing.T) {
	mirrors := listOf(16, "{type: RequestMirror, requestMirror: {backendRef: {name: gone#, port: 80}}}")
	for kind, c := range map[string]struct{ listeners, spec string }{
		"TLSRoute": {
			listOf(64, "{name: l#, port: 10#, protocol: TLS, hostname: '*.example', tls: {mode: Passthrough}}"),
			toApp + ", hostnames: " + listOf(4096, "h#.example"),
		},
		"HTTPRoute": {listOf(64, "{name: l#, port: 10#, protocol: HTTP}"),
			"rules: [{matches: " + listOf(64, "{path: {value: /#}}") + ", backendRefs: " +
				listOf(16, "{name: app, port: 80, filters: "+mirrors+"}") + "}]"},
	} {
		s := newScene(t)
		for i := range 32 {
			s.Spec(fmt.Sprint("Gateway a/g", i), "gatewayClassName: us, listeners: "+c.listeners)
		}
		s.Build()
		s.Spec(kind+" a/r", "parentRefs: "+listOf(32, "{name: g#}"), c.spec)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		s.Build()
		runtime.ReadMemStats(&after)
		if mib := (after.TotalAlloc - before.TotalAlloc) >> 20; mib > 150 {
			t.Errorf("the %s took %d MiB", kind, mib)
		}
	}
}
