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
)

// newEcho returns a backend that is not started yet. It sends an HSTS header of its own, so that tests can see whether the gateway
// replaces that header.
func newEcho(name string) *backend.Backend {
	return &backend.Backend{Name: name, Header: http.Header{"Strict-Transport-Security": {"max-age=1"}}}
}

// startBackend starts the endpoint of g.service(name). start is httptest.NewServer or httptest.NewTLSServer.
func (g *gateway) startBackend(name string, start func(http.Handler) *httptest.Server, respond http.HandlerFunc) backendServer {
	b := &backend.Backend{Name: name, Handler: respond}
	server := start(b)
	g.owner.Cleanup(server.Close)
	b.Address = server.Listener.Addr().String()
	g.echoes[name] = b
	return backendServer{b, server}
}

// backendServer is a backend together with the server that runs it.
type backendServer struct {
	*backend.Backend
	*httptest.Server
}

// expand replaces "echo NAME" placeholders: @address(NAME) and @port(NAME), starting backends as they are named.
func (g *gateway) expand(manifests string) string {
	return regexp.MustCompile(`@(address|port)\(([A-Za-z0-9-]+)\)`).ReplaceAllStringFunc(manifests, func(m string) string {
		kind, name, _ := strings.Cut(strings.TrimSuffix(m[1:], ")"), "(")
		host, port, _ := net.SplitHostPort(g.echo(name).Address)
		if kind == "address" {
			return host
		}
		return port
	})
}

func (g *gateway) echo(name string) *backend.Backend {
	if g.echoes[name] == nil {
		g.echoes[name] = newEcho(name).Start(g.owner)
	}
	return g.echoes[name]
}

// service is a Service NAME:80 with one EndpointSlice at the echo of that name.
func (g *gateway) service(name string) string {
	return "\n" + product.Service{Name: name, PortName: "web", PortFields: "targetPort: http",
		Spec: "clusterIP: 10.96.0.10"}.At(g.echo(name).Address)
}

// slice is an EndpointSlice of a Service; every endpoint brings its own ports in this suite's one-backend slices.
func slice(name, service, endpoint string) string {
	return fmt.Sprintf(`
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: %s, labels: {kubernetes.io/service-name: %s}}
addressType: IPv4
%s`, name, service, endpoint)
}

// endpoint is the rest of a slice with one endpoint at the echo of that name; conditions is a YAML flow mapping or "".
func endpoint(backend, conditions string) string {
	if conditions == "" {
		conditions = "{}"
	}
	return fmt.Sprintf("ports: [{name: web, port: @port(%[1]s), protocol: TCP}]\nendpoints: [{addresses: [\"@address(%[1]s)\"], conditions: %[2]s}]\n", backend, conditions)
}

// ingress is an Ingress with one rule; host "" leaves it out.
func ingress(name, host, path, pathType, service string, more ...string) string {
	rule := "http"
	if host != "" {
		rule = "host: " + fmt.Sprintf("%q", host) + "\n    http"
	}
	metadata, spec := "", ""
	for _, m := range more {
		if strings.HasPrefix(m, "spec:") {
			spec += "  " + strings.TrimPrefix(m, "spec:") + "\n"
			continue
		}
		metadata += "  " + m + "\n"
	}
	if !strings.Contains(spec, "ingressClassName") && !strings.Contains(metadata, "ingress.class") {
		spec += "  ingressClassName: edge\n"
	}
	return fmt.Sprintf(`---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: %s
%sspec:
%s  rules:
  - %s:
      paths: [{path: %q, pathType: %s, backend: {service: {name: %s, port: {number: 80}}}}]
`, name, metadata, spec, rule, path, pathType, service) + product.Class("edge")
}

// join puts manifests together; the class that each ingress() brings along is kept once.
func join(manifests ...string) string {
	seen := map[string]bool{}
	var all []string
	for _, m := range manifests {
		for doc := range strings.SplitSeq("\n"+m, "\n---\n") {
			if doc = strings.TrimSpace(doc); doc != "" && !seen[doc] {
				seen[doc] = true
				all = append(all, doc)
			}
		}
	}
	return strings.Join(all, "\n---\n") + "\n"
}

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
	if secret != "" {
		secret = ", secretName: " + secret
	}
	return "spec:tls: [{hosts: [\"" + strings.Join(hosts, "\", \"") + "\"]" + secret + "}]"
}

// tlsSecret is a Secret with a fresh self-signed certificate.
func tlsSecret(t *testing.T, name, commonName string, hosts ...string) string {
	return "\n" + product.TLSSecret(name, product.Issue(t, nil, commonName, hosts...))
}
