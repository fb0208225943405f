package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	headload "headgate/bench/load"
	"headgate/bench/stage"
	"headgate/sync/nginx/nginxproc"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// proxy is a running headgate or HAProxy. It serves files.route.test and grpc.route.test on port 443, with its default buffer sizes
// and flow control windows.
type proxy struct {
	name      string
	workerPID int
	protocols []string
}

func (p *proxy) supports(protocol string) bool { return slices.Contains(p.protocols, protocol) }

func startHeadgate(t testing.TB, backend *pod) *proxy {
	nginx, err := nginxproc.Detect(t.Context(), nginxproc.Search{Binary: product.Proxy()})
	product.Must(t, err)
	gateway := product.NewGateway(t, fmt.Sprintf(`listeners: {http: ["0.0.0.0:80"], https: ["0.0.0.0:443"], http3: %t}
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 1}`, nginx.Features.HTTP3))
	// TLSSecret pastes its first argument after "name: " in the Secret's metadata, so that argument can set the namespace too.
	gateway.Write("site.yaml", product.RouteGateway(),
		product.TLSSecret("tls, namespace: edge", testcert.Issue(nil, "edge", "*.route.test")),
		// Each Route leads from NAMESPACE.route.test to the Service "web" of its namespace, and both Services lead to the backend.
		product.Route{Kind: "HTTPRoute", Namespace: "files"}.Manifest(), product.Service{Name: "web", Namespace: "files"}.At(backend.address),
		product.Route{Kind: "GRPCRoute", Namespace: "grpc"}.Manifest(), product.Service{Name: "web", Namespace: "grpc"}.At(backend.address))
	gateway.Start()
	master := gateway.Settle(t).Proxy.MasterPID
	headload.ScrapeDuring(t, &headload.Scraper{Address: gateway.Metrics})
	product.Until(t, "only one worker runs", func() bool { return len(product.Children(t, master)) == 1 })
	p := &proxy{name: "headgate", workerPID: product.Children(t, master)[0], protocols: []string{overHTTP1, overHTTP2}}
	product.Must(t, stage.SetPriority(p.workerPID, stage.HighPriority))
	if nginx.Features.HTTP3 {
		p.protocols = append(p.protocols, overHTTP3)
	}
	return p
}

// startHAProxy starts HAProxy with one thread. Its backends are named after the hostnames, so the Host header selects one.
func startHAProxy(t testing.TB, backend *pod) *proxy {
	dir := product.PublicDir(t)
	pem := filepath.Join(dir, "edge.pem")
	config := filepath.Join(dir, "haproxy.cfg")
	certificate := testcert.Issue(nil, "edge", "*.route.test")
	// HAProxy expects the certificate and its key in the same file.
	product.Replace(t, pem, string(testcert.CertificatePEM(certificate))+string(testcert.KeyPEM(certificate)))
	product.Replace(t, config, fmt.Sprintf(`global
    nbthread 1
    maxconn 8000
defaults
    mode http
    timeout connect 5s
    timeout client 1h
    timeout server 1h
frontend edge
    bind :443 ssl crt %s alpn h2,http/1.1
    use_backend %%[req.hdr(host)]
backend files.route.test
    server pod %[2]s
backend grpc.route.test
    server pod %[2]s proto h2
`, pem, backend.address))
	cmd := exec.CommandContext(t.Context(), "haproxy", "-db", "-f", config)
	product.Must(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	product.Eventually(t, func() error { return stage.Listens("127.0.0.1:443")(t.Context()) })
	return &proxy{name: "HAProxy", workerPID: cmd.Process.Pid, protocols: []string{overHTTP1, overHTTP2}}
}
