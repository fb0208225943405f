package intermediary_test

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

func TestAnUpgradeNamesTheProtocolThatThePodHasChosen(t *testing.T) {
	kinds := map[string]options{
		"Ingress":               {},
		"buffers":               {annotations: []string{`proxy-buffering: "on"`}},
		"limits":                {serviceAnnotations: `headgate.io/max-requests-per-peer: "1"`},
		"cache and compression": {policy: "cache: {}, compress: true"},
		"plugin":                {policy: "plugins: [{name: marker}]"},
		"route":                 {isRoute: true},
		"route with TLS":        {isRoute: true, pods: tlsPods, verifiesPods: true, rule: "retry: {attempts: 2}"},
	}
	onBothGateways(t, func(t *testing.T, g *gateway) {
		g.forEachSite(t, kinds, func(t *testing.T, s *site) {
			s.serve(func(w http.ResponseWriter, r *http.Request) {
				conn, buffered, err := http.NewResponseController(w).Hijack()
				if err != nil {
					return
				}
				defer conn.Close()
				_, _ = io.WriteString(conn, "HTTP/1.1 101 X\r\nConnection: upgrade\r\nUpgrade: WebSocket\r\n\r\n")
				line, _ := buffered.ReadString('\n')
				_, _ = io.WriteString(conn, r.Header.Get("Upgrade")+": "+line)
			})
			for _, offer := range []string{"websocket", "other/2, websocket"} {
				conn := s.dial(t)
				conn.send("GET / HTTP/1.1\r\nHost: HOST\r\nAccept-Encoding: gzip\r\nConnection: Upgrade\r\nUpgrade: " + offer + "\r\n\r\n")
				got := conn.receive(http.MethodGet)
				product.Must(t, got.Expect(http.StatusSwitchingProtocols))
				for _, fault := range headerFaults("the client", got.Header, lines("Upgrade: WebSocket", "Connection: upgrade")) {
					t.Error(fault)
				}
				if strings.Contains(s.policy, "marker") && got.Header.Get("X-Marker") == "" {
					t.Error("the plugin has not run")
				}
				conn.send("hello\n")
				if rest := conn.rest(); rest != offer+": hello\n" {
					t.Errorf("the tunnel has returned %q", rest)
				}
			}
		})
	})
}

func TestFastCGIPodsHaveTheSameDuties(t *testing.T) {
	kinds := map[string]options{"FastCGI": {pods: fastCGIPods, annotations: []string{"backend-protocol: FCGI"}}}
	withDefaults.Get(t).forEachSite(t, kinds, func(t *testing.T, s *site) {
		s.serve(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Upgrade", "h2")
			_, _ = io.WriteString(w, r.Header.Get("Authorization"))
		})
		got := s.client(httpclient.HTTP2).Get(t.Context(), s.url("/"), "Authorization: Negotiate YQ==").Must(t)
		if got.Header.Get("Upgrade") != "" || got.Body != "Negotiate YQ==" {
			t.Errorf("want the token back, and no Upgrade: %+v", got)
		}
	})
}
