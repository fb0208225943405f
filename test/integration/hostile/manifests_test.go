package hostile

import (
	"fmt"
	"strings"
	"testing"

	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

type ingressPath struct {
	pathType, value, service string
}

func prefix(value, service string) ingressPath { return ingressPath{"Prefix", value, service} }
func exact(value, service string) ingressPath  { return ingressPath{"Exact", value, service} }
func implementationSpecific(value, service string) ingressPath {
	return ingressPath{"ImplementationSpecific", value, service}
}

type ingressExtra struct {
	annotations [][2]string // pairs of name and value
	spec        string
}

// annotated adds annotations, given as alternating names and values. A name without a slash gets the prefix of ingress-nginx.
func annotated(pairs ...string) ingressExtra {
	var extra ingressExtra
	for i := 0; i+1 < len(pairs); i += 2 {
		extra.annotations = append(extra.annotations, [2]string{pairs[i], pairs[i+1]})
	}
	return extra
}

func withTLS(secret string, hosts ...string) ingressExtra {
	var quoted []string
	for _, h := range hosts {
		quoted = append(quoted, quote(h))
	}
	return ingressExtra{spec: fmt.Sprintf("  tls: [{hosts: [%s], secretName: %s}]\n", strings.Join(quoted, ", "), quote(secret))}
}

// With an empty host, the rule matches every hostname.
func ingress(name, host string, parts ...any) string {
	var b strings.Builder
	fmt.Fprintf(&b, "---\napiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata:\n  name: %s\n", quote(name))
	var paths strings.Builder
	spec := ""
	annotations := ""
	for _, part := range parts {
		switch part := part.(type) {
		case ingressPath:
			fmt.Fprintf(&paths, "      - {path: %s, pathType: %s, backend: {service: {name: %s, port: {number: 80}}}}\n",
				quote(part.value), part.pathType, quote(part.service))
		case ingressExtra:
			for _, pair := range part.annotations {
				key, value := pair[0], pair[1]
				if !strings.Contains(key, "/") {
					key = "nginx.ingress.kubernetes.io/" + key
				}
				annotations += fmt.Sprintf("    %s: %s\n", quote(key), quote(value))
			}
			spec += part.spec
		}
	}
	if annotations != "" {
		b.WriteString("  annotations:\n" + annotations)
	}
	b.WriteString("spec:\n" + spec)
	if !strings.Contains(spec, "ingressClassName") {
		b.WriteString("  ingressClassName: edge\n")
	}
	if host != "" {
		fmt.Fprintf(&b, "  rules:\n  - host: %s\n    http:\n      paths:\n%s", quote(host), paths.String())
	} else {
		fmt.Fprintf(&b, "  rules:\n  - http:\n      paths:\n%s", paths.String())
	}
	return b.String()
}

// quote replaces invalid UTF-8, which YAML cannot represent.
func quote(s string) string {
	var b strings.Builder
	b.WriteByte('"')
	for _, r := range s {
		switch {
		case r == '"' || r == '\\':
			b.WriteByte('\\')
			b.WriteRune(r)
		case r < ' ' || r > '~':
			fmt.Fprintf(&b, `\U%08x`, r)
		default:
			b.WriteRune(r)
		}
	}
	b.WriteByte('"')
	return b.String()
}

func (g *gateway) service(name string) string {
	return service(name, g.backend(name).address)
}

func service(name string, addresses ...string) string {
	return serviceWithAnnotations(name, nil, addresses...)
}

func serviceWithAnnotations(name string, annotations []string, addresses ...string) string {
	var entries []string
	for _, a := range annotations {
		key, value, _ := strings.Cut(a, ": ")
		entries = append(entries, quote("headgate.io/"+key)+": "+quote(value))
	}
	return product.Service{
		Name: name, PortName: "web", Annotations: strings.Join(entries, ", "), Spec: "clusterIP: 10.96.0.10",
	}.At(addresses...)
}

func tlsSecret(t *testing.T, name string, hosts ...string) string {
	commonName := hosts[0]
	return product.TLSSecret(name, testcert.Issue(nil, commonName, hosts...))
}
