package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/api/admin"
	"headgate/bench/figure"
	"headgate/bench/load"
	"headgate/bench/rsachain"
	"headgate/bench/stage"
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

// reportMemory measures and prints the memory of each of headgate's systemd units, with 4 and with 32 nginx workers.
func reportMemory(ctx context.Context, out io.Writer, opts options) error {
	var table figure.Table
	columns := append([]string{"MiB"}, unitNames()...)
	columns = append(columns, "all units")
	table.Row(columns...)
	result := map[string]int64{}
	for _, workers := range []int{4, 32} {
		var bytesByUnit []int64
		// The test helpers need a testing.TB. RunWithTB provides one, and returns its failures as an error.
		err := stage.RunWithTB(ctx, func(t testing.TB) { //nolint:contextcheck // the helpers use t.Context()
			bytesByUnit = measureMemory(t, opts.headgate, workers)
		})
		if err != nil {
			return fmt.Errorf("with %d workers: %w", workers, err)
		}
		cells := []string{fmt.Sprint(workers, " workers")}
		for i, name := range append(unitNames(), "total") {
			sizeMiB := bytesByUnit[i] >> 20
			result[fmt.Sprintf("%s_%d_mib", name, workers)] = sizeMiB
			cells = append(cells, fmt.Sprint(sizeMiB))
		}
		table.Row(cells...)
	}
	table.Row()
	heading := figure.Heading{
		Command: stage.Command("bench-memory"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{opts.headgate, "version"}, []string{product.Proxy(), "-v"}),
		Notes: []string{
			fmt.Sprintf("%d hosts with an RSA chain and %d paths each, from a folder", siteHostnames, pathsPerHostname),
			fmt.Sprintf("PSS, read once after requests and scrapes, with %d open TLS connections", siteClients),
		},
	}
	return errors.Join(heading.Write(out), table.Write(out), figure.Result(out, result))
}

// measureMemory returns the proportional set size (PSS) of each unit in bytes, in the order of unitNames, followed by their sum.
//
// PSS divides a shared page among all processes that map it, so other processes with the same binary would lower the result. The
// benchmark therefore runs only one gateway host, with a private copy of the binary.
func measureMemory(t testing.TB, binary string, workers int) (sizes []int64) {
	// The lab is a virtual Ethernet of network namespaces. It has the gateway host "a". Join adds a machine for the backend, whose IP address
	// ends in podNumber.
	lab := viplab.New(t, viplab.Config{Hosts: []string{"a"}})
	servePod(t, lab.Join(t, podNumber))
	ownBinary := product.PublicDir(t) + "/headgate"
	product.Must(t, os.WriteFile(ownBinary, []byte(product.Read(t, binary)), 0o755))
	h := startHost(t, ownBinary, lab.Hosts[0], workers)
	h.writeManifest(t, "site.yaml", siteManifests(t))
	h.awaitStatus(t, "the site is served", func(s admin.Status) bool {
		return s.Counts.Routes >= siteHostnames*pathsPerHostname && s.Revision.Applied == s.Revision.Desired
	})
	clients, groupCtx := errgroup.WithContext(t.Context())
	clients.SetLimit(8) // The backend runs in this process too, and needs CPU time.
	for i := 0; i < siteClients && groupCtx.Err() == nil; i++ {
		clients.Go(func() error { return h.browse(t, fmt.Sprintf("h%d.test", i%siteHostnames)) })
	}
	product.Must(t, clients.Wait())
	// Scrape the metrics a few times, so that the result includes the memory that monitoring needs.
	scraper := load.Scraper{Address: h.config.Metrics.Listen, Dial: h.Namespace.Dial}
	for range 5 {
		product.Must(t, stage.Wait(t.Context(), time.Second))
		_, err := scraper.Scrape(t.Context())
		product.Must(t, err)
	}
	var total int64
	for _, pids := range h.pidsByUnit(t) {
		size, err := stage.ProportionalMemory(pids...)
		product.Must(t, err)
		sizes = append(sizes, size)
		total += size
	}
	return append(sizes, total)
}

// servePod responds to every request with 16 KiB.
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

func siteManifests(t testing.TB) string {
	chains, err := rsachain.Issue(siteHostnames)
	product.Must(t, err)
	var text strings.Builder
	for i, chain := range chains {
		name := fmt.Sprint("h", i)
		fmt.Fprintf(&text, hostnameManifests, name, chain.Certificates, chain.Key)
		for path := range pathsPerHostname {
			fmt.Fprintf(&text, pathManifest, path, name)
		}
		text.WriteString(product.Service{Name: name}.At(podAddress())) // the manifests of a Service whose only endpoint is the pod
	}
	return text.String()
}

// browse sends the requests of one client, and keeps its connection open until the measurement ends.
func (h *host) browse(t testing.TB, hostname string) error {
	client := &http.Client{Timeout: time.Minute, Transport: &http.Transport{
		ForceAttemptHTTP2: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return h.Namespace.Dial(ctx, network, "127.0.0.1:443")
		},
	}}
	t.Cleanup(client.CloseIdleConnections)
	for i := range requestsPerClient {
		response := load.Get(t.Context(), client, fmt.Sprintf("https://%s/p%d", hostname, i%pathsPerHostname))
		if response.Err != nil || response.Status != http.StatusOK {
			return errors.New(response.String())
		}
	}
	return nil
}
