package reference

import (
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/snapshot"
)

// productsTemplate is the Markdown page about access control settings of other gateway products. To "close" a route means to fail
// closed: headgate rejects its requests.
//
// A raw string cannot contain backticks, so the template uses single quotes, which renderProductsPage replaces. Each %s stands for the
// rows of a table.
const productsTemplate = `# Access control of other products

headgate does not enforce the annotations and policies on this page. So that nothing becomes public in a migration, it closes what they
protect, and reports the reason 'ForeignAccessControl' in 'headgate status', as an Event, and in the condition 'ResolvedRefs' of a route.

| annotated or targeted object | what closes |
|---|---|
| an Ingress | its paths: 503. A canary gets no requests |
| an HTTPRoute or GRPCRoute | its rules, or the one that 'sectionName' names: 500 (gRPC: 'UNAVAILABLE'). If no rule has that name, all |
| a TCPRoute, TLSRoute or UDPRoute | its connections are refused |
| a Gateway (also in 'spec.infrastructure') or ListenerSet | ` +
	`the routes on its listeners, or on the one that 'sectionName' names. A Gateway includes its ListenerSets |
| a Service | that backend of Ingresses and routes |

## Open the paths again

1. Restrict access with headgate: [authentication](../howto/authentication.md) or 'allowlist-source-range' on an Ingress, ` +
	`an 'ExternalAuth' filter on a route.
2. Remove the annotation or policy of the other product. If that product still serves the object, accept the risk instead.

If you cannot edit the objects, [map their access control to an EdgePolicy](adoption.md#replace-foreign-access-control) in headgate.yaml.

**Without step 1, everybody can reach the backend.**

| to accept the risk for | write |
|---|---|
| one object | the annotation 'headgate.io/ignore-foreign-access-control: "true"' ` +
	`on the object that has the annotation or is the target, or on the policy |
| all objects | 'ignoreForeignAccessControl: true' in headgate.yaml |
| what an EdgePolicy has replaced | 'headgate.io/replaces: SecurityPolicy/login, Service/web' ` +
	`on the route or Gateway, for objects of its namespace. It leaves no warning |

A warning remains. On an Ingress or route, the annotation also covers the Services of its namespace, but never its Gateway.
Neither covers 'headgate.io/policies': a policy that is missing always closes.

## Annotations

These close nothing: an empty value, an allow-list with '0.0.0.0/0', a snippet of nginx that restricts nothing, ` +
	`and an annotation that the Ingress
also has, with the same value, under 'annotationsPrefix'. ` +
	`That prefix and the [typed annotations](annotations.md) are served on Ingresses only: on a route or
Gateway, those that restrict access close it.

An annotation that selects a private entry point or load balancer, or redirects, is only a warning: ` +
	`**the backend is served on the addresses of headgate**.
The exception are Traefik's entry points in [an adopted class](adoption.md#replace-foreign-access-control), which close.
Annotations and kinds that this page does not list close nothing.

| product | prefixes | names | on a Service | only a warning |
|---|---|---|---|---|
%s
## Policies

A policy counts by 'targetRef', 'targetRefs' and 'targetSelectors', in any API version, and only within its own namespace. ` +
	`One that selects workloads,
or targets a Service of a mesh, closes nothing, unless its selector names a Gateway by the label 'gateway.networking.k8s.io/gateway-name' or
'istio.io/gateway-name'. One that only tunes, such as a BackendTrafficPolicy or a SecurityPolicy with nothing but 'cors', is a
warning. Code that headgate cannot judge, such as Lua or Wasm, counts as a restriction. ` +
	`A manifest with a mistake closes the targets that can be read.

| product | kinds |
|---|---|
%s
In a cluster, they are read once a GatewayClass names headgate, and stored over a restart like [the objects of Gateway API](gateway-api.md).

| the kind of policy | result |
|---|---|
| is not installed | nothing. A new CRD is noticed within 15 seconds |
| may not be read | **its routes are open**, and 'headgate status' and 'headgate doctor' warn. Apply 'headgate rbac --gateway-api' |
| may be read, but the API server has never listed it | no route of Gateway API is served until it does |

## Filters

Ingresses and routes refer to these kinds by name, in an annotation or an 'ExtensionRef' filter. headgate reads them only to check the
[fingerprints](adoption.md#fingerprints) of the objects that EdgePolicies replace, and only if headgate.yaml has 'gateways', 'shadow',
'replaces' or 'followOldGateway'. IngressRoutes are read along with them, to notice [later edits](migration-in-place.md#later-edits).

| product | kinds |
|---|---|
%s`

// renderProductsPage fills the three tables of productsTemplate with the products that headgate recognizes.
func renderProductsPage() string {
	// codeList formats a table cell such as "`a`, `b`", without a prefix before the words.
	codeList := func(words []string) string {
		if len(words) == 0 || words[0] == "" {
			return ""
		}
		return formatCodeList("", words)
	}
	var annotationRows, policyRows, filterRows strings.Builder
	for _, p := range snapshot.Products() {
		if len(p.Prefixes) > 0 {
			fmt.Fprintf(&annotationRows, "| %s | %s | %s | %s | %s |\n",
				p.Name, codeList(p.Prefixes), codeList(slices.Concat(p.Annotations, p.Snippets)), codeList(p.ServiceAnnotations), codeList(p.Warnings))
		}
		policyRows.WriteString(formatKindsRow(p.Name, p.Policies))
		filterRows.WriteString(formatKindsRow(p.Name, p.Filters))
	}
	template := strings.ReplaceAll(productsTemplate, "'", "`")
	return fmt.Sprintf(template, &annotationRows, &policyRows, &filterRows)
}

// formatKindsRow returns a table row with the Kubernetes kinds of one product, or "" if kinds is empty.
func formatKindsRow(product string, kinds []snapshot.PolicyKind) string {
	var names []string
	for _, k := range kinds {
		if !slices.Contains(names, k.Kind) { // Traefik has each kind in two API groups
			names = append(names, k.Kind)
		}
	}
	if len(names) == 0 {
		return ""
	}
	return fmt.Sprintf("| %s | %s |\n", product, strings.Join(names, ", "))
}
