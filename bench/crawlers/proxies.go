package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/bench/edge"
	"headgate/bench/stage"
	"headgate/test/kit/product"
)

const workers = 2

// settings are the remedies of docs/applications/crawlers.md.
type settings struct{ fairQueue, blockNames, crowd bool }

type contender struct {
	key string
	// settings is nil for HAProxy, which has the same rules against all kinds.
	settings func(kind) settings
}

func contenders() []contender {
	return []contender{
		{"default", func(kind) settings { return settings{} }},
		{"remedy", func(k kind) settings { return k.remedy }},
		{"all_remedies", func(kind) settings { return settings{fairQueue: true, blockNames: true, crowd: true} }},
		{"haproxy", nil},
	}
}

// start runs a proxy for the contender alone, so that the backlog of another takes none of its connections. It sets each site's address.
func (c contender) start(ctx context.Context, s *stage.Stage, opts options, number int, sites []*site) error {
	if c.settings == nil {
		return startHAProxy(ctx, s, sites)
	}
	ip := fmt.Sprint("127.0.1.", number+1)
	text := product.Class("headgate")
	for _, site := range sites {
		site.proxyAddress = ip + ":80"
		text += manifestsOf(site, c.settings(site.kind))
	}
	plugin, err := os.ReadFile(opts.plugin)
	if err != nil {
		return err
	}
	manifests, manifestsErr := writeInFolder(s, c.key+"-manifests", "sites.yaml", text)
	plugins, pluginsErr := writeInFolder(s, "plugins-"+c.key, "crowd.lua", string(plugin))
	if err := errors.Join(manifestsErr, pluginsErr); err != nil {
		return err
	}
	config := edge.Config{
		Name: c.key, Binary: opts.headgate, Manifests: filepath.Dir(manifests), Workers: workers,
		HTTP: ip + ":80", HTTPS: ip + ":443", MetricsAddress: ip + ":9790",
		ExtraYAML: []string{`dashboard: {listen: ""}`, "pluginDir: " + filepath.Dir(plugins)},
	}
	// A misspelled or unknown annotation would otherwise pass for a remedy that does not work.
	_, err = edge.Start(ctx, s, config, func(status admin.Status) error {
		if len(status.Problems) > 0 {
			return fmt.Errorf("it does not serve the manifests as written: %+v", status.Problems[0])
		}
		return nil
	})
	return err
}

func writeInFolder(s *stage.Stage, folderName, name, text string) (path string, err error) {
	folder, err := s.Folder(folderName)
	if err != nil {
		return "", err
	}
	path = filepath.Join(folder, name)
	return path, os.WriteFile(path, []byte(text), 0o644)
}

func manifestsOf(s *site, with settings) (text string) {
	service := product.Service{Name: "web", Namespace: s.name}
	if with.fairQueue {
		service.Annotations = fmt.Sprintf(`headgate.io/max-requests-per-peer: "%d", headgate.io/queue: "50", headgate.io/queue-timeout: 5s, `+
			`headgate.io/fair-queue: "true"`, slotsPerPod)
	}
	var annotations []string
	if with.blockNames {
		annotations = append(annotations, "headgate.io/deny-user-agents: "+blockedNames)
	}
	if with.crowd {
		annotations = append(annotations, "headgate.io/policies: crowd")
		text = fmt.Sprintf(`---
{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {name: crowd, namespace: %s},
 spec: {plugins: [{name: crowd, config: {unknown: %.0f}}]}}
`, s.name, capacity/4)
	}
	return text + service.At(s.pods...) + fmt.Sprintf(`---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web, namespace: %s, annotations: {%s}},
 spec: {ingressClassName: headgate, rules: [{host: %s, http: {paths: [{path: /, pathType: Prefix,
 backend: {service: {name: web, port: {number: 80}}}}]}}]}}
`, s.name, strings.Join(annotations, ", "), s.hostname())
}

// While requests wait for a pod, these rules refuse an address that sends more than five a second, and make a browser without a cookie
// come back for its page. They always refuse the blocked names.
const haproxySite = `frontend in-%[1]s
    bind %[2]s
    stick-table type ip size 100k expire 1m store http_req_rate(1s)
    acl too_fast sc_http_req_rate(0) gt 5
    acl blocked req.fhdr(user-agent) -m reg %[3]s
    acl browser req.fhdr(user-agent) -m beg Mozilla/
    acl declared req.fhdr(user-agent) -m sub +http
    acl page req.fhdr(accept) -m beg text/html
    acl known req.cook(known) -m found
    http-request track-sc0 src
    http-request deny deny_status 429 if too_fast { queue(%[1]s) gt 0 }
    http-request deny if blocked
    http-request return status 429 content-type text/html string busy hdr Refresh 1 hdr Set-Cookie "known=1; Path=/" ` +
	`if METH_GET page browser !declared !known { queue(%[1]s) gt 1 }
    default_backend %[1]s
backend %[1]s
`

func startHAProxy(ctx context.Context, s *stage.Stage, sites []*site) error {
	var text strings.Builder
	fmt.Fprintf(&text, `global
    nbthread %d
    maxconn 4000
defaults
    mode http
    timeout connect 5s
    timeout queue 5s
    timeout client 60s
    timeout server 60s
`, workers)
	for i, site := range sites {
		site.proxyAddress = fmt.Sprint("127.0.2.1:", 8000+i)
		fmt.Fprintf(&text, haproxySite, site.name, site.proxyAddress, blockedNames)
		for number, pod := range site.pods {
			fmt.Fprintf(&text, "    server pod%d %s maxconn %d\n", number, pod, slotsPerPod)
		}
	}
	config, err := writeInFolder(s, "haproxy", "haproxy.cfg", text.String())
	if err != nil {
		return err
	}
	process, err := s.Start(ctx, "haproxy", nil, "haproxy", "-db", "-f", config)
	if err != nil {
		return err
	}
	return process.Await(ctx, time.Minute, stage.Listens(sites[len(sites)-1].proxyAddress))
}
