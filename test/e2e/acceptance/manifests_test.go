package acceptance

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"headgate/test/kit/backend"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// The gateway fixture keeps its backends by name. A backend lives as long as the test that has started the gateway (g.parentTest), so
// subtests can share it.

// newEcho returns an echo backend, which responds with a description of the request. The backend is not started yet.
// It sends its own HSTS header, so that tests can see whether the gateway replaces that header.
func newEcho(name string) *backend.Backend {
	return &backend.Backend{Name: name, Header: http.Header{"Strict-Transport-Security": {"max-age=1"}}}
}

func (g *gateway) startBackend(name string, start func(http.Handler) *httptest.Server, respond http.HandlerFunc) backendServer {
	b := &backend.Backend{Name: name, Handler: respond}
	server := start(b)
	g.parentTest.Cleanup(server.Close)
	b.Address = server.Listener.Addr().String()
	g.backends[name] = b
	return backendServer{b, server}
}

type backendServer struct {
	*backend.Backend
	*httptest.Server
}

func (g *gateway) expand(manifests string) string {
	placeholder := regexp.MustCompile(`@(address|port)\(([A-Za-z0-9-]+)\)`)
	return placeholder.ReplaceAllStringFunc(manifests, func(match string) string {
		groups := placeholder.FindStringSubmatch(match)
		kind, name := groups[1], groups[2]
		host, port, _ := net.SplitHostPort(g.echo(name).Address)
		if kind == "address" {
			return host
		}
		return port
	})
}

// echo returns the backend with the given name, and starts an echo backend if there is none.
func (g *gateway) echo(name string) *backend.Backend {
	if g.backends[name] == nil {
		g.backends[name] = newEcho(name).Start(g.parentTest)
	}
	return g.backends[name]
}

func (g *gateway) service(name string) string {
	service := product.Service{Name: name, PortName: "web", PortFields: "targetPort: http", Spec: "clusterIP: 10.96.0.10"}
	return "\n" + service.At(g.echo(name).Address)
}

// Each test backend has its own port, so each needs its own slice.
func endpointSlice(name, service, portsAndEndpoints string) string {
	return fmt.Sprintf(`
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: %s, labels: {kubernetes.io/service-name: %s}}
addressType: IPv4
%s`, name, service, portsAndEndpoints)
}

func endpoint(backend, conditions string) string {
	if conditions == "" {
		conditions = "{}"
	}
	return fmt.Sprintf("ports: [{name: web, port: @port(%[1]s), protocol: TCP}]\nendpoints: [{addresses: [\"@address(%[1]s)\"], "+
		"conditions: %[2]s}]\n", backend, conditions)
}

// ingress returns the manifests of an Ingress with one rule, and of its IngressClass. With an empty host, the rule matches all hosts.
// An extra field is a line of YAML for the metadata, such as "namespace: shop". With the marker "spec:" in front, as in
// "spec:ingressClassName: other", the line goes into the spec instead.
func ingress(name, host, path, pathType, service string, extraFields ...string) string {
	rule := fmt.Sprintf("http:\n      paths: [{path: %q, pathType: %s, backend: {service: {name: %s, port: {number: 80}}}}]",
		path, pathType, service)
	if host != "" {
		rule = fmt.Sprintf("host: %q\n    %s", host, rule)
	}
	metadata := "  name: " + name + "\n"
	spec := ""
	for _, field := range extraFields {
		if after, ok := strings.CutPrefix(field, "spec:"); ok {
			spec += "  " + after + "\n"
			continue
		}
		metadata += "  " + field + "\n"
	}
	if !strings.Contains(spec, "ingressClassName") && !strings.Contains(metadata, "ingress.class") {
		spec += "  ingressClassName: edge\n"
	}
	spec += "  rules:\n  - " + rule + "\n"
	return "---\napiVersion: networking.k8s.io/v1\nkind: Ingress\n" +
		"metadata:\n" + metadata +
		"spec:\n" + spec +
		product.Class("edge")
}

// join combines manifests into one YAML stream. It drops duplicate documents, such as the IngressClass that each ingress() includes.
func join(manifests ...string) string {
	seen := map[string]bool{}
	var all []string
	for _, m := range manifests {
		for doc := range strings.SplitSeq("\n"+m, "\n---\n") {
			doc = strings.TrimSpace(doc)
			if doc != "" && !seen[doc] {
				seen[doc] = true
				all = append(all, doc)
			}
		}
	}
	return strings.Join(all, "\n---\n") + "\n"
}

// pairs holds the names (without prefix) and values of ingress-nginx annotations.
func annotations(pairs ...string) string {
	var b strings.Builder
	b.WriteString("annotations: {")
	for i := 0; i+1 < len(pairs); i += 2 {
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "nginx.ingress.kubernetes.io/%s: %q", pairs[i], pairs[i+1])
	}
	return b.String() + "}"
}

func created(at string) string { return "creationTimestamp: " + at }

func tlsSection(secret string, hosts ...string) string {
	entry := `hosts: ["` + strings.Join(hosts, `", "`) + `"]`
	if secret != "" {
		entry += ", secretName: " + secret
	}
	return "spec:tls: [{" + entry + "}]"
}

func tlsSecret(t *testing.T, name, commonName string, hosts ...string) string {
	return "\n" + product.TLSSecret(name, testcert.Issue(nil, commonName, hosts...))
}
