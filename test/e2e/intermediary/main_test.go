// Package intermediary_test checks headgate's duties as an HTTP intermediary: what it passes on, what it keeps to one connection, and how
// often it sends a request or a response.
//
// The tests do not run in parallel, because a new site may reload nginx, which would close the connections of another test.
package intermediary_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// With one worker, all clients meet the same idle connections. The long timeout keeps those open on a busy machine.
const commonSettings = `
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 1}
upstreamKeepAlive: {timeout: 60s}
`

// markerPlugin takes part in each phase of a response, and responds itself if the client asks for that.
const markerPlugin = `return {
    access = function(r) if r:header("X-Respond") then r:respond(204, "") end end,
    header = function(r) r:set_response_header("X-Marker", "1") end,
    body = function(_, _, chunk) return chunk end,
}`

// withDefaults faces the clients itself.
var withDefaults = product.Shared[*gateway]{Start: func(tb testing.TB) *gateway { return startGateway(tb, 80, 443, "") }}

// behindCDN trusts the forwarded headers of its clients, and compresses all responses.
var behindCDN = product.Shared[*gateway]{Start: func(tb testing.TB) *gateway {
	return startGateway(tb, 8080, 8443, "useForwardedHeaders: true\ntrustedProxies: [127.0.0.0/8]\ngzip: {enabled: true}")
}}

func TestMain(m *testing.M) {
	os.Exit(product.Isolate(func() int {
		needs.OrSkipPackage(netns.Isolated())
		return behindCDN.Stop(withDefaults.Stop(m.Run()))
	}, product.Headgate))
}

type gateway struct {
	*product.Gateway
	accessLog string
	siteCount int
}

func startGateway(tb testing.TB, httpPort, httpsPort int, settings string) *gateway {
	listeners := fmt.Sprintf(`listeners: {http: ["0.0.0.0:%d"], https: ["0.0.0.0:%d"]}`, httpPort, httpsPort)
	plugins := product.PublicDir(tb)
	product.Replace(tb, filepath.Join(plugins, "marker.lua"), markerPlugin)
	g := &gateway{Gateway: product.NewGateway(tb, "")}
	g.accessLog = g.Path("access.log")
	files := fmt.Sprintf("pluginDir: %q\naccessLog: {path: %q, format: json}\n", plugins, g.accessLog)
	g.Configure(listeners + commonSettings + files + settings)
	g.HTTP, g.HTTPS = fmt.Sprint("127.0.0.1:", httpPort), fmt.Sprint("127.0.0.1:", httpsPort)
	ports := strings.NewReplacer("port: 80", fmt.Sprint("port: ", httpPort), "port: 443", fmt.Sprint("port: ", httpsPort))
	g.Write("edge.yaml", product.Class("edge"), ports.Replace(product.RouteGateway()),
		product.TLSSecret("tls, namespace: edge", testcert.Issue(nil, "edge", "*.route.test")))
	g.Start()
	return g
}

// onBothGateways runs a test with the default settings, and behind a proxy.
func onBothGateways(t *testing.T, test func(*testing.T, *gateway)) {
	t.Run("defaults", func(t *testing.T) { test(t, withDefaults.Get(t)) })
	t.Run("behind a CDN", func(t *testing.T) { test(t, behindCDN.Get(t)) })
}
