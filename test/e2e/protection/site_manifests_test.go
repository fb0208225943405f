package protection_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// This file renders a site as Kubernetes manifests. A site is a randomly generated scenario in which three namespaces share one
// hostname, each with one Ingress or Gateway API route. Routes and policies (EdgePolicy objects) get random "features", such as a login or
// a rewrite. Each feature carries its own YAML: Ingress annotations, a filter or field of a route's rule, or a block of a policy.
//
// The YAML has these placeholders:
//   - $NAMESPACE is the object's namespace, and $NEIGHBOUR is one of the other namespaces.
//   - $DOMAIN is the site's domain.
//   - $LEVEL is a digit for the level that has configured a feature, such as the route (byRoute) or the Gateway. It appears in the URLs of
//     authentication calls, so that the test can tell the calls apart.
//
// where(list, keep) filters a slice, and ifElse(condition, a, b) is a conditional expression.

// siteFixtures are the Secrets, ConfigMaps and Services that the generated objects refer to. Every namespace of a site gets them.
const siteFixtures = `{apiVersion: v1, kind: Namespace, metadata: {name: $NAMESPACE}}
---
{apiVersion: v1, kind: Secret, metadata: {namespace: $NAMESPACE, name: staff}, stringData: {auth: "ann:{PLAIN}pw"}}
---
{apiVersion: v1, kind: Secret, metadata: {namespace: $NAMESPACE, name: keys}, stringData: {ann: ` + annsKey + `}}
---
{apiVersion: v1, kind: Secret, metadata: {namespace: $NAMESPACE, name: issuer}, stringData: {a.hmac: ` + tokenKey + `}}
---
{apiVersion: v1, kind: Secret, metadata: {namespace: $NAMESPACE, name: hook}, stringData: {secret: 0123456789abcdef-right}}
---
{apiVersion: v1, kind: Secret, metadata: {namespace: $NAMESPACE, name: sso},
  stringData: {clientID: edge, clientSecret: ` + clientSecret + `}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {namespace: $NAMESPACE, name: pages}, data: {4xx.html: refused, 5xx.html: failed}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {namespace: $NAMESPACE, name: headers}, data: {X-Team: a}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: $NAMESPACE, name: id}, spec: {clusterIP: None, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: $NAMESPACE, name: their-app},
  spec: {type: ExternalName, externalName: app.$NEIGHBOUR.svc}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: $NAMESPACE, name: their-vault},
  spec: {type: ExternalName, externalName: vault.$NEIGHBOUR.svc.cluster.local, ports: [{port: 80, targetPort: 443}]}}`

// vaultPolicy makes the gateway use verified TLS to the Service "vault". Its format argument is the CA certificate.
const vaultPolicy = `{apiVersion: v1, kind: ConfigMap, metadata: {namespace: $NAMESPACE, name: ca}, data: {ca.crt: %q}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: BackendTLSPolicy, metadata: {namespace: $NAMESPACE, name: vault},
  spec: {targetRefs: [{group: "", kind: Service, name: vault}],
    validation: {hostname: ` + vaultName + `, caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}]}}}`

// neighbourGrant lets the Services and Ingresses of a namespace refer to the Services of its neighbour.
const neighbourGrant = `{apiVersion: gateway.networking.k8s.io/v1, kind: ReferenceGrant, metadata: {namespace: $NEIGHBOUR, name: all},
  spec: {from: [{group: "", kind: Service, namespace: $NAMESPACE}, {group: networking.k8s.io, kind: Ingress, namespace: $NAMESPACE}],
    to: [{group: "", kind: Service}]}}`

// files returns the site's manifests by file name. The test calls it in each step, after it has edited the site. The fixtures never change,
// so they are included only in the first step.
//
// A document's id identifies it from step to step. If an id disappears, the document's objects are deleted.
func (s *site) files() map[string][]document {
	var fixtures []document
	for _, route := range s.siteRoutes {
		texts := []string{siteFixtures}
		if s.hasGateway {
			texts = append(texts, fmt.Sprintf(vaultPolicy, certificatePEM(pki().serverCA)))
		}
		for _, name := range services { // the names of all test backends; sites do not use "web"
			if name == "web" {
				continue
			}
			// addressOf returns the IP address on which that test backend listens.
			texts = append(texts, serviceManifest(route.namespace, name, s.addressOf(route.namespace+"/"+name)))
		}
		fixtures = append(fixtures, document{id: route.namespace, text: route.expandPlaceholders(strings.Join(texts, "\n---\n"))})
	}
	files := map[string][]document{s.domain: s.generatedDocuments()}
	if s.step == 0 {
		files["fixtures-"+s.domain] = fixtures
	}
	return files
}

// generatedDocuments returns the randomly generated objects: the Gateway, the policies, the ReferenceGrants and the routes.
func (s *site) generatedDocuments() (all []document) {
	// Start with the policies that belong to no single route. A site may lack any of them, so nonNil drops those that are nil.
	policies := nonNil(s.globalPolicy, s.gatewayPolicy, s.sharedPolicy, s.otherHostLogin)
	if s.hasGateway {
		all = append(all, document{id: "gateway", text: s.gatewayManifest()})
	}
	// The solver is the optional route for an ACME challenge. It is always an Ingress.
	for i, route := range append(nonNil(s.solver), s.siteRoutes...) {
		order := i + 1 // 1 is the oldest route, which wins any conflict
		policies = append(policies, nonNil(route.ownPolicy)...)
		if s.hasReferenceGrants && route != s.solver {
			all = append(all, document{id: "grant for " + route.namespace, text: route.expandPlaceholders(neighbourGrant)})
		}
		// With a Gateway, the route is an HTTPRoute or a GRPCRoute. A later step may switch route.grpc, and the object of the old kind must then
		// be deleted. That is why route.grpc is part of the id.
		if s.hasGateway && route != s.solver {
			all = append(all, document{id: fmt.Sprint("route ", route.prefix, route.grpc), text: s.routeManifest(route)})
			continue
		}
		// Any other route is an Ingress, possibly with a second Ingress as its canary.
		ingressName := ifElse(route == s.solver, "solver", "entrance")
		ingressText := s.ingressManifest(route, ingressName, route.backend, s.annotationsOf(route), order)
		all = append(all, document{id: "ingress " + route.prefix, text: ingressText, creationOrder: order})
		if route.features.has(canaryFeature) {
			// The canary has the same path. Both its Ingress and its Service are named "canary".
			all = append(all, document{
				id: "canary " + route.prefix, text: s.ingressManifest(route, "canary", "canary", canaryFeature.annotations, order),
			})
		}
	}
	for _, p := range policies {
		all = append(all, document{id: p.String(), text: strings.ReplaceAll(p.manifest(), "$DOMAIN", s.domain)})
	}
	return all
}

func (r *siteRoute) expandPlaceholders(text string) string {
	return strings.NewReplacer("$NAMESPACE", r.namespace, "$NEIGHBOUR", r.neighbour, "$LEVEL", fmt.Sprint(byRoute)).Replace(text)
}

// manifest returns the YAML of the EdgePolicy. Each feature contributes one block to its spec.
func (p *policy) manifest() string {
	var fields, exceptions []string
	for _, f := range p.features {
		fields = append(fields, f.block)
	}
	for _, path := range p.exemptPaths {
		exceptions = append(exceptions, "{path: "+path+"}")
	}
	if p.exemptsOffice {
		exceptions = append(exceptions, "{clients: ["+officeRanges+"]}")
	}
	if exceptions != nil {
		fields = append(fields, "except: ["+strings.Join(exceptions, ", ")+"]")
	}
	if p.name == "shared" { // the site's sharedPolicy, which routes of all namespaces may reference
		fields = append(fields, `shareWith: ["*"]`)
	}
	if p.broken {
		fields = append(fields, "colour: red") // an unknown field
	}
	spec := strings.NewReplacer("$NAMESPACE", p.namespace, "$LEVEL", fmt.Sprint(p.level)).Replace(strings.Join(fields, ", "))
	return fmt.Sprintf("{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {namespace: %s, name: %s},\n  spec: {%s}}",
		p.namespace, p.name, spec)
}

// gatewayManifest returns the Gateway, which is in the site's first namespace. If the site delegates paths, the text also has a policy
// that restricts each namespace to its own path prefix.
func (s *site) gatewayManifest() (text string) {
	var policyNames, paths []string
	if s.gatewayPolicy != nil {
		policyNames = append(policyNames, s.gatewayPolicy.name)
	}
	if s.delegates {
		for _, route := range s.siteRoutes { // each adds an entry of the form "PREFIX: [NAMESPACE]"
			paths = append(paths, fmt.Sprintf("%s: [%s]", cmp.Or(route.prefix, "/"), route.namespace))
		}
		block := fmt.Sprintf("delegate: [{host: %s, paths: {%s}}]", s.host(), strings.Join(paths, ", "))
		delegation := policy{namespace: s.teamNamespaces[0], name: "paths", features: features{{block: block}}}
		policyNames = append(policyNames, delegation.name)
		text = delegation.manifest() + "\n---\n"
	}
	return text + fmt.Sprintf(`{apiVersion: %s/v1, kind: Gateway, metadata: {namespace: %s, name: edge, annotations: {%s}},
  spec: {gatewayClassName: headgate,
    listeners: [{name: http, protocol: HTTP, port: %d, hostname: "*.%s", allowedRoutes: {namespaces: {from: All}}}]}}`,
		gatewayAPI, s.teamNamespaces[0], renderAnnotations(policyAnnotation(policyNames)), httpPort, s.domain)
}

// policyAnnotation returns the annotation that references the policies, or an empty map if there are none.
func policyAnnotation(policies []string) map[string]string {
	if len(policies) == 0 {
		return map[string]string{}
	}
	return map[string]string{"headgate.io/policies": strings.Join(policies, ", ")}
}

// annotationsOf returns the annotations for a route's policies and features. The canary annotations belong on a separate Ingress.
func (s *site) annotationsOf(route *siteRoute) map[string]string {
	var policyNames []string
	if route.usesSharedPolicy {
		policyNames = append(policyNames, s.sharedPolicy.String())
	}
	if route.ownPolicy != nil && !s.hasGateway { // a Gateway API route references its own policy in its rule instead
		policyNames = append(policyNames, route.ownPolicy.name)
	}
	all := policyAnnotation(policyNames)
	for _, f := range where(route.features, func(f *feature) bool { return f != canaryFeature }) {
		maps.Copy(all, f.annotations)
	}
	// An Ingress needs an annotation for gRPC, whereas Gateway API has the kind GRPCRoute.
	if route.grpc && !s.hasGateway {
		all["backend-protocol"] = "GRPC"
	}
	return all
}

// ingressManifest returns an Ingress that sends the route's path to the Service backend. creationOrder determines its creationTimestamp:
// the lower the number, the older the Ingress.
func (s *site) ingressManifest(route *siteRoute, name, backend string, annotations map[string]string, creationOrder int) string {
	path := cmp.Or(route.prefix, "/")
	pathType := ifElse(route == s.solver, "Exact", "Prefix")
	// A feature such as a rewrite may need a regular expression as the path. It then provides the text that follows the route's prefix.
	if at := slices.IndexFunc(route.features, func(f *feature) bool { return f.pathRegexSuffix != "" }); at >= 0 {
		path += route.features[at].pathRegexSuffix
		pathType = "ImplementationSpecific"
	}
	const template = `{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {namespace: $NAMESPACE, name: <name>, <timestampField>
  annotations: {<annotations>}},
  spec: {ingressClassName: headgate, rules: [{host: <host>,
    http: {paths: [{path: <path>, pathType: <pathType>, backend: {service: {name: <service>, port: {number: 80}}}}]}}]}}`
	return route.expandPlaceholders(strings.NewReplacer(
		"<name>", name,
		"<timestampField>", s.creationTime(creationOrder), // `creationTimestamp: "…", `, or "" if an API server sets the time
		"<annotations>", renderAnnotations(annotations),
		"<host>", s.host(),
		"<path>", strconv.Quote(path),
		"<pathType>", pathType,
		"<service>", backend,
	).Replace(template))
}

// routeManifest returns the route as an HTTPRoute or a GRPCRoute with a single rule.
func (s *site) routeManifest(route *siteRoute) string {
	match := fmt.Sprintf("path: {type: PathPrefix, value: %s}", cmp.Or(route.prefix, "/"))
	if route.grpc {
		match = fmt.Sprintf("method: {service: %s}", route.prefix[1:]) // the gRPC service is the prefix without its leading slash
	}
	var filters, fields []string
	for _, f := range route.features {
		if f.ruleFilter != "" {
			filters = append(filters, f.ruleFilter)
		} else {
			fields = append(fields, f.ruleField)
		}
	}
	if route.ownPolicy != nil {
		filters = append(filters, "{type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: own}}")
	}
	if !route.features.has(redirectRule) { // a rule that redirects has no backend
		fields = append(fields, "backendRefs: [{name: "+route.backend+", port: 80}]")
	}
	hostnamesField := ""
	if route.hostname != "" {
		hostnamesField = fmt.Sprintf("hostnames: [%q], ", route.hostname)
	}
	const template = `{apiVersion: <group>/v1, kind: <kind>, metadata: {namespace: $NAMESPACE, name: entrance, annotations: {<annotations>}},
  spec: {parentRefs: [{namespace: <gatewayNamespace>, name: edge}], <hostnamesField>rules: [{matches: [{<match>}],
    filters: [<filters>], <otherRuleFields>}]}}`
	return route.expandPlaceholders(strings.NewReplacer(
		"<group>", gatewayAPI,
		"<kind>", ifElse(route.grpc, "GRPCRoute", "HTTPRoute"),
		"<annotations>", renderAnnotations(s.annotationsOf(route)),
		"<gatewayNamespace>", s.teamNamespaces[0],
		"<hostnamesField>", hostnamesField,
		"<match>", match,
		"<filters>", strings.Join(filters, ", "),
		"<otherRuleFields>", strings.Join(fields, ", "),
	).Replace(template))
}
