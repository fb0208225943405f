package reference

import (
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/snapshot"
)

// productsTemplate is the Markdown page about access control settings of other gateway products.
//
// A raw string cannot contain backticks, so the template uses single quotes, which renderProductsPage replaces. Do not write
// apostrophes, because they would become backticks too. Each %s stands for the rows of a table.
const productsTemplate = `# Access control of other products

headgate does not enforce the annotations and policies on this page. To keep a migration from exposing a Service, the routes that they
protect fail closed: headgate rejects their traffic.
It reports the reason 'ForeignAccessControl' in 'headgate status', as an Event, and in the condition 'ResolvedRefs' of a route.

| annotated or targeted object | what fails closed |
|---|---|
| an Ingress | its paths return 503. A canary gets no requests |
| an HTTPRoute or GRPCRoute | its rules return 500 (gRPC: 'UNAVAILABLE'). If 'sectionName' names an existing rule, only that rule does |
| a TCPRoute, TLSRoute or UDPRoute | its connections are refused |
| a Gateway (also in 'spec.infrastructure') or ListenerSet | ` +
	`the routes on its listeners, or on the one that 'sectionName' names. A Gateway includes its ListenerSets |
| a Service | that backend of Ingresses and routes |

## Open the paths again

1. Restrict access with headgate: [authentication](../applications/authentication.md) or 'allowlist-source-range' on an Ingress, ` +
	`an 'ExternalAuth' filter on a route.
2. Remove the annotation or policy of the other product. If that product still serves the object, accept the risk instead.

If you cannot edit the objects,
[map their access control to an EdgePolicy](../migration/from-other-gateways.md#replace-a-middleware-or-plugin) in headgate.yaml.

**Without step 1, everybody can reach the backend.**

| to accept the risk for | write |
|---|---|
| one object | the annotation 'headgate.io/ignore-foreign-access-control: "true"' ` +
	`on the object with the foreign annotation, on the foreign policy, or on the target of that policy |
| all objects | 'ignoreForeignAccessControl: true' in headgate.yaml |
| access control that an EdgePolicy has replaced | 'headgate.io/replaces: SecurityPolicy/login, Service/web' ` +
	`on the route or Gateway, for objects of its namespace. It leaves no warning |

With the first two options, headgate still reports a warning. On an Ingress or route, 'headgate.io/ignore-foreign-access-control' also
covers the Services in the same namespace, but never the Gateway.
Neither option affects 'headgate.io/policies': a route whose EdgePolicy is missing always fails closed.

## Annotations

An annotation in the table below does not block traffic in these cases:

- Its value is empty.
- It is an allowlist that contains '0.0.0.0/0'.
- It is an nginx snippet that does not restrict access.
- The Ingress has the same annotation, with the same value, under 'annotationsPrefix'.

headgate applies annotations under 'annotationsPrefix' and [typed annotations](annotations.md) only to Ingresses.
A route or Gateway fails closed if it has such an annotation that restricts access.

An annotation that redirects, selects a private entry point, or chooses the network of another load balancer, causes only a warning:
**headgate serves the backend on its own addresses**.
The exception is a Traefik entry point in [an adopted class](../migration/from-other-gateways.md#replace-a-middleware-or-plugin),
where the paths fail closed.
Annotations and kinds that this page does not list never block traffic.

| product | prefixes | names | on a Service | only a warning |
|---|---|---|---|---|
%s
## Policies

headgate finds the targets of a policy in 'targetRef', 'targetRefs' and 'targetSelectors', in any API version.
A policy affects only its own namespace.

- A policy that selects workloads, or targets a Service in a mesh, does not block traffic, unless its selector names a Gateway by the
  label 'gateway.networking.k8s.io/gateway-name' or 'istio.io/gateway-name'.
- A policy that only tunes traffic causes a warning. Examples are a BackendTrafficPolicy, and a SecurityPolicy that has only 'cors'.
- Code that headgate cannot analyze, such as Lua or Wasm, counts as an access restriction.
- If the manifest of a policy is invalid, the targets that headgate can still read from it fail closed.

| product | kinds |
|---|---|
%s
In a cluster, headgate reads these policies once a GatewayClass names it as the controller.
It keeps them across restarts, like [the objects of Gateway API](../applications/gateway-api.md).

| the kind of policy | result |
|---|---|
| is not installed | no effect. headgate notices a new CRD within 15 seconds |
| is forbidden by RBAC | **its routes are unprotected**, and 'headgate status' and 'headgate doctor' warn. ` +
	`Run 'headgate bootstrap' |
| is allowed by RBAC, but has never been listed successfully | headgate serves no Gateway API route until the API server returns the list |

## Filters

Ingresses and routes refer to these kinds by name, in an annotation or an 'ExtensionRef' filter. headgate reads them only to check the
[fingerprints](../migration/from-other-gateways.md#fingerprints) of the objects that EdgePolicies replace,
and only if headgate.yaml has 'gateways', 'shadow',
'replaces' or 'followOldGateway'. IngressRoutes are read along with them, to notice
[later edits](../migration/from-other-gateways.md#later-edits).

| product | kinds |
|---|---|
%s`

func renderProductsPage() string {
	codeList := func(words []string) string {
		if len(words) == 0 || words[0] == "" {
			return ""
		}
		return formatCodeList("", words)
	}
	var annotationRows, policyRows, filterRows strings.Builder
	for _, p := range snapshot.Products() {
		if len(p.AnnotationPrefixes) > 0 {
			fmt.Fprintf(&annotationRows, "| %s | %s | %s | %s | %s |\n",
				p.Name, codeList(p.AnnotationPrefixes), codeList(slices.Concat(p.Annotations, p.SnippetAnnotations)),
				codeList(p.ServiceAnnotations), codeList(p.WarningAnnotations))
		}
		policyRows.WriteString(formatKindsRow(p.Name, p.Policies))
		filterRows.WriteString(formatKindsRow(p.Name, p.Filters))
	}
	template := strings.ReplaceAll(productsTemplate, "'", "`")
	return fmt.Sprintf(template, &annotationRows, &policyRows, &filterRows)
}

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
