package protection_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

const gatewayAPI = "gateway.networking.k8s.io"

// This file renders a world, which is one randomly generated test scenario, as Kubernetes manifests.
// A world has its own domain, two namespaces, and a few generated objects, such as Ingresses and HTTPRoutes. An object has filters:
// features such as a password check, each with its YAML in the form of annotations, a part of the spec, or a separate policy object.
//
// An object that is marked as permissive is the more open of two variants. For example, a permissive Gateway accepts routes from all
// namespaces. An object that is marked with otherClass belongs to another controller.

// document is the YAML of one object, or of a few objects that belong together. Its id stays the same when the objects are edited.
type document struct {
	id, text string
	age      int // the position in the order of creation; lower is older, and supporting objects such as Services have 0
}

// files returns the manifests by file name. A world has one file, which is named after its domain.
func (w *world) files() map[string][]document { return map[string][]document{w.domain: w.documents()} }

// documents returns the world's current manifests: its namespaces, Services and certificate, followed by the generated objects.
func (w *world) documents() []document {
	var all []document
	add := func(id string, age int, text string) { all = append(all, document{id, text, age}) }
	for _, namespace := range w.namespaces {
		add(namespace, 0, "{apiVersion: v1, kind: Namespace, metadata: {name: "+namespace+"}}")
		add(namespace+"/auth", 0, serviceManifest(namespace, "auth", authAddress))
		// w.block is the access check in the world's EdgePolicies. w.block.objects is the YAML of further objects that the check needs in each
		// namespace.
		if w.block != nil && w.block.objects != "" {
			add(namespace+" for the policy", 0, w.expandPlaceholders(&object{namespace: namespace}, w.block.objects))
		}
		for _, name := range worldServices {
			add(namespace+"/"+name, 0, serviceManifest(namespace, name, w.addressOf(namespace+"/"+name)))
		}
	}
	if slices.Contains(w.kinds, httpRoute) { // a world with HTTPRoutes has a Gateway
		// The Gateway's HTTPS listener needs a certificate. pki() returns the certificates that all tests share.
		add(w.domain, 0,
			fmt.Sprintf("{apiVersion: v1, kind: Secret, type: kubernetes.io/tls, metadata: {namespace: %s, name: site}, stringData: "+
				"{tls.crt: %q, tls.key: %q}}",
				w.namespaces[0], certificatePEM(pki().server), keyPEM(pki().server)))
	}
	if w.delegated != nil { // the Gateway lets the second namespace serve only these path prefixes
		add(w.domain+" paths", 0, w.delegationPolicy())
	}
	for _, o := range w.objects {
		add(o.id(), o.creationOrder, w.render(o))
		for _, f := range o.filters {
			if f.policy != "" {
				add(o.id()+" "+f.name, 0, w.expandPlaceholders(o, f.policy))
			}
		}
	}
	return all
}

func serviceManifest(namespace, name, address string) string {
	return fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {namespace: %[1]s, name: %[2]s},
	    spec: {clusterIP: None, ports: [{name: http, port: 80}, {name: tls, port: 443}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice,
    metadata: {namespace: %[1]s, name: %[2]s, labels: {kubernetes.io/service-name: %[2]s}},
  addressType: IPv4, ports: [{name: http, port: %[4]d}, {name: tls, port: %[5]d}], endpoints: [{addresses: [%[3]s]}]}`,
		namespace, name, address, backendPort, backendTLSPort)
}

func (w *world) expandPlaceholders(o *object, text string) string {
	return strings.NewReplacer("$NAMESPACE", o.namespace, "$NAME", o.name, "$DOMAIN", w.domain).Replace(text)
}

// render returns the object's YAML. If the object has a deliberate mistake, render applies it to the text.
func (w *world) render(o *object) string {
	version, body := gatewayAPI+"/v1", ""
	switch o.kind {
	case ingress:
		version, body = "networking.k8s.io/v1", ingressSpec(o)
	case httpRoute, tlsRoute:
		body = w.routeSpec(o)
	case gateway:
		body = w.gatewaySpec(o)
	case secret:
		version, body = "v1", secretData(o)
	case edgePolicy:
		version, body = "headgate.io/v1alpha1", w.policySpec(o)
	case grant: // a ReferenceGrant. Its permissive variant allows the Service "app" that routes use; the other names only "pages".
		body = fmt.Sprintf(`spec: {from: [{group: %s, kind: HTTPRoute, namespace: %s}], to: [{group: "", kind: Service, name: %s}]}`,
			gatewayAPI, w.namespaces[0], ifElse(o.permissive, "app", "pages"))
	}
	text := w.expandPlaceholders(o,
		fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {namespace: %s, name: %s, %s\n  annotations: {%s}},\n  %s}",
			version, o.kind, o.namespace, o.name, w.creationTime(o.creationOrder), objectAnnotations(o), body))
	if o.mistake != nil {
		return strings.Replace(text, o.mistake.original, o.mistake.replacement, 1)
	}
	return text
}

// creationTime returns the creationTimestamp field for a manifest file. It returns "" for an API server, which sets its own timestamp.
func (w *world) creationTime(creationOrder int) string {
	created := time.Date(2020, 1, 1+creationOrder, 0, 0, 0, 0, time.UTC)
	return ifElse(w.inFolder, fmt.Sprintf("creationTimestamp: %q, ", created.Format(time.RFC3339)), "")
}

// ifElse is a conditional expression. Both values are always evaluated.
func ifElse[T any](condition bool, yes, no T) T {
	if condition {
		return yes
	}
	return no
}

func objectAnnotations(o *object) string {
	all := map[string]string{}
	for _, f := range o.filters {
		maps.Copy(all, f.annotations)
	}
	if o.canary {
		maps.Copy(all, map[string]string{"canary": "true", "canary-by-header": "X-Beta", "canary-weight": "30"})
	}
	// delegated is set for a Gateway that restricts the paths of the second namespace. The policy "paths" holds that restriction.
	if o.delegated != nil {
		// Append the policy to the comma-separated list, which may be empty so far.
		all["headgate.io/policies"] = strings.TrimPrefix(all["headgate.io/policies"]+", paths", ", ")
	}
	if o.kind == ingress && o.hasRegexRule() {
		all["use-regex"] = "true"
	}
	return renderAnnotations(all)
}

// renderAnnotations returns the entries of a YAML flow mapping. A name without a slash gets the prefix of ingress-nginx.
func renderAnnotations(all map[string]string) (text string) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		text += fmt.Sprintf("%s%s: %q, ", ifElse(strings.Contains(name, "/"), "", nginxPrefix), name, all[name])
	}
	return text
}

func ingressSpec(o *object) string {
	spec := "ingressClassName: " + ifElse(o.otherClass, "other", "headgate")
	var paths, rules []string
	for _, r := range o.rules {
		_, name, _ := strings.Cut(r.backends[0], "/") // a backend is "namespace/name"
		backend := "{service: {name: " + name + ", port: {number: 80}}}"
		if r.match == fallback { // this rule stands for the Ingress's default backend
			spec += ", defaultBackend: " + backend
			continue
		}
		paths = append(paths,
			fmt.Sprintf("\n    {path: %q, pathType: %s, backend: %s}", r.path, ifElse(r.match == regex, "ImplementationSpecific", r.match), backend))
	}
	for _, host := range o.hosts {
		rules = append(rules, fmt.Sprintf("{host: %q%s}", host, ifElse(len(paths) > 0, ", http: {paths: ["+strings.Join(paths, ",")+"]}", "")))
	}
	// An Ingress with neither a path nor a host has only a default backend, and needs no rules.
	if len(paths) == 0 && o.hosts[0] == "" {
		return "spec: {" + spec + "}"
	}
	return "spec: {" + spec + ", rules: [" + strings.Join(rules, ", ") + "]}"
}

func (w *world) routeSpec(o *object) string {
	spec := fmt.Sprintf("parentRefs: [{namespace: %s, name: %s}]", w.namespaces[0], ifElse(o.otherClass, "other", "edge"))
	if o.hosts[0] != "" {
		spec += `, hostnames: ["` + strings.Join(o.hosts, `", "`) + `"]`
	}
	if o.kind == tlsRoute {
		return "spec: {" + spec + ", rules: [{backendRefs: [{name: app, port: 443}]}]}"
	}
	var rules []string
	for _, r := range o.rules {
		var filterTexts, backends []string
		for _, f := range r.filters {
			filterTexts = append(filterTexts, f.inRule)
		}
		for _, backend := range r.backends {
			namespace, name, _ := strings.Cut(backend, "/")
			backends = append(backends, fmt.Sprintf("{namespace: %s, name: %s, port: 80, weight: 1}", namespace, name))
		}
		// The rule may also match on the method, and on the header X-Beta.
		conditions := ifElse(r.method != "", ", method: "+r.method, "") + ifElse(r.beta, ", headers: [{name: X-Beta, value: always}]", "")
		rules = append(rules, fmt.Sprintf("\n    {matches: [{path: {type: %s, value: %q}%s}], filters: [%s], backendRefs: [%s]}",
			ifElse(r.match == prefix, "PathPrefix", r.match), r.path, conditions, strings.Join(filterTexts, ", "), strings.Join(backends, ", ")))
	}
	return "spec: {" + spec + ", rules: [" + strings.Join(rules, ",") + "]}"
}

func (w *world) gatewaySpec(o *object) string {
	spec := "gatewayClassName: headgate"
	for _, f := range o.filters {
		spec += ifElse(f.inSpec == "", "", ", "+f.inSpec)
	}
	// All three listeners have the same hostname and allowedRoutes, which the format inserts as %[5]s.
	common := fmt.Sprintf(`hostname: %q, allowedRoutes: {namespaces: {from: %s}}`, o.hosts[0], ifElse(o.permissive, "All", "Same"))
	return fmt.Sprintf(`spec: {%s, listeners: [
    {name: http, protocol: HTTP, port: %d, %[5]s},
    {name: https, protocol: HTTPS, port: %[3]d, %[5]s, tls: {certificateRefs: [{name: site}]}},
    {name: tls, protocol: TLS, port: %[4]d, %[5]s, tls: {mode: Passthrough}}]}`, spec, httpPort, httpsPort, streamPort, common)
}

// secretData returns the type and the data of a Secret. The Secret "staff" holds passwords, and any other Secret holds the CAs of client
// certificates. Each Secret accepts a valid credential: the user ann, or the CA clientCAs[right]. The permissive variant also accepts a
// revoked credential: the user eve, or the CA clientCAs[revoked].
func secretData(o *object) string {
	if o.name == "staff" {
		return fmt.Sprintf("type: Opaque, stringData: {auth: %q}", "ann:{PLAIN}pw"+ifElse(o.permissive, "\neve:{PLAIN}pw", ""))
	}
	return fmt.Sprintf("type: Opaque, stringData: {ca.crt: %q}",
		certificatePEM(pki().clientCAs[right])+ifElse(o.permissive, certificatePEM(pki().clientCAs[revoked]), ""))
}
