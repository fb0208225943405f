package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/bench/load"
	"headgate/bench/rsachain"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

// The memory benchmark serves a typical site with 200 routes. Each nginx worker must get some traffic. nginx switches to another worker
// after every 16 connections, so 512 clients are enough to reach 32 workers.
const (
	siteHostnames     = 40
	pathsPerHostname  = 5
	siteClients       = 512
	requestsPerClient = 10
)

// hostnameManifests is a format string for the Secret and the Ingress of one hostname. Its arguments are the name without ".test", a
// certificate chain and a key. It ends in "paths:", and one pathManifest is appended for each path.
const hostnameManifests = `---
apiVersion: v1
kind: Secret
metadata: {name: %[1]s}
type: kubernetes.io/tls
stringData: {tls.crt: %[2]q, tls.key: %[3]q}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: %[1]s}
spec:
  ingressClassName: headgate
  tls: [{hosts: [%[1]s.test], secretName: %[1]s}]
  rules:
  - host: %[1]s.test
    http:
      paths:
`

// pathManifest is a format string for one path of that Ingress. Its arguments are the path's number and the name of the Service.
const pathManifest = "      - {path: /p%d, pathType: Prefix, backend: {service: {name: %s, port: {number: 80}}}}\n"

// gatewayManifests adds a Gateway that shares port 80 with the Ingresses, and opens a port of its own.
const gatewayManifests = `apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: headgate}
spec: {controllerName: headgate.io/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: headgate
  listeners:
  - {name: shared, port: 80, protocol: HTTP, hostname: shop.test}
  - {name: own, port: 8080, protocol: HTTP, hostname: shop.test}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
`

func newMachineWithPod(t testing.TB) *viplab.Host {
	lab := viplab.New(t, viplab.Config{Hosts: []string{"a"}})
	servePod(t, lab.Join(t, podNumber))
	return lab.Hosts[0]
}

func servePod(t testing.TB, machine *netns.Namespace) {
	body := make([]byte, 16<<10)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(body) })}
	t.Cleanup(func() { _ = server.Close() })
	product.Must(t, machine.Do(func() error {
		listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", podAddress())
		if err == nil {
			go func() { _ = server.Serve(listener) }() // ends with Close
		}
		return err
	}))
}

func siteManifests(chains []rsachain.Chain) string {
	var text strings.Builder
	for i, chain := range chains {
		name := fmt.Sprint("h", i)
		fmt.Fprintf(&text, hostnameManifests, name, chain.Certificates, chain.Key)
		for path := range pathsPerHostname {
			fmt.Fprintf(&text, pathManifest, path, name)
		}
		text.WriteString(product.Service{Name: name}.At(podAddress()))
	}
	return text.String()
}

func newBrowser(machine *viplab.Host) *http.Client {
	return &http.Client{Timeout: time.Minute, Transport: &http.Transport{
		ForceAttemptHTTP2: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return machine.Namespace.Dial(ctx, network, "127.0.0.1:443")
		},
	}}
}

func browse(t testing.TB, browser *http.Client, hostname string, requests int) error {
	for i := range requests {
		response := load.Get(t.Context(), browser, fmt.Sprintf("https://%s/p%d", hostname, i%pathsPerHostname))
		if response.Err != nil || response.Status != http.StatusOK {
			return errors.New(response.String())
		}
	}
	return nil
}

// visitSite keeps the connection of each client open until closeConnections is called, or the measurement ends.
func visitSite(t testing.TB, machine *viplab.Host, clients, requestsEach int) (closeConnections func()) {
	var browsers []*http.Client
	closeConnections = func() {
		for _, browser := range browsers {
			browser.CloseIdleConnections()
		}
	}
	t.Cleanup(closeConnections)
	visits, ctx := errgroup.WithContext(t.Context())
	visits.SetLimit(8) // The backend runs in this process too, and needs CPU time.
	for i := 0; i < clients && ctx.Err() == nil; i++ {
		browser := newBrowser(machine)
		browsers = append(browsers, browser)
		visits.Go(func() error { return browse(t, browser, fmt.Sprintf("h%d.test", i%siteHostnames), requestsEach) })
	}
	product.Must(t, visits.Wait())
	return closeConnections
}
