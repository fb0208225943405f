// Package framework has the shared code of the converters behind `headgate migrate`. It turns the objects of another gateway, such as
// Traefik, into Gateway API objects and EdgePolicies. It only computes: cmd/headgate reads the input and writes the files.
//
// Each converter is a [Product], which reads the input through [Field] and describes routes and policies. The framework then enforces
// the rules that all converters share:
//
//   - A field that the converter has not read appears in the report. Its routes fail closed, unless the field is known to be harmless.
//   - No value of a Secret appears in the report.
//   - The output can be applied while the old gateway is still running.
package framework

import (
	"slices"
	"strings"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
)

// Map is a JSON object within a manifest.
type Map = map[string]any

// Product describes a gateway that users migrate from, such as Traefik or Kong.
type Product struct {
	// Name is the display name, and Command is the subcommand of `headgate migrate`.
	Name, Command string
	// Kinds are its custom resources.
	Kinds []Kind
	// Controllers are the prefixes of the controller names in its IngressClasses and GatewayClasses.
	Controllers []string
	// ClassNameHints are words that typically appear in the names of its classes. They are used if the input lacks the class object.
	ClassNameHints []string
	// Images are substrings of its container image names. Charts are the names of its Helm charts.
	Images, Charts []string
	// ValuesKeyByParentChart maps each Helm chart that includes one of Charts as a subchart to the key that holds the subchart's values.
	// For example, Kong's chart "ingress" has the values of the chart "kong" under the key "gateway".
	ValuesKeyByParentChart map[string]string
	// TypicalValues matches a setting by which the chart's values can be recognized under another name, written as "ports.web.port=80".
	TypicalValues *lazyregexp.Regexp
	// ChartDefaults, if set, returns the values in which a distribution's chart differs from the official one.
	ChartDefaults func(chart string, values Field) Map
	// AdminPorts are the target ports that carry no routes. A Service without any other port says nothing about the routes' clients.
	AdminPorts []string
	// Annotations are the prefixes of its annotations. Harmless lists the annotations that never restrict access, such as timeouts. An entry
	// of Harmless may end in "*", which matches any suffix.
	Annotations, Harmless []string
	// ChartObjects, if set, returns the objects that its Helm chart would generate from the chart's values. A cluster has these objects, but
	// they are missing if the migration reads files.
	ChartObjects func(values Field) []Map
	Convert      func(*Conversion)
	// FeatureTable documents how each feature is converted.
	FeatureTable []Row
}

// Row is a row of the documentation's feature table, in Markdown. From is a feature of the product, and To is its equivalent in headgate.
type Row struct{ From, To, Note string }

// Kind describes a Kubernetes resource kind that a migration reads, in any API version.
type Kind struct {
	Group, Kind, Resource string
	ClusterScoped         bool
	// DefinesRoutes is set if its objects define routes. The migration report then gives an overall result (a verdict) for each object.
	DefinesRoutes bool
	// Harmless lists the fields that never restrict access, including their children. The paths omit list indexes.
	Harmless []string

	// FieldSelector and LabelSelector limit which objects are listed in a cluster.
	FieldSelector, LabelSelector string
	// IfUnreadable tells the user what is lost if a cluster forbids reading the kind, such as "certificates are not checked".
	// If it is "", the kind is required, and the command fails instead.
	IfUnreadable string
	// OnlyForNetworkPolicies is set if the kind is read only to evaluate network policies. The generated files do not depend on such a kind,
	// so a migration continues after any error in listing it.
	OnlyForNetworkPolicies bool
}

// SecretKind describes Secrets, which are read from a cluster by name.
func SecretKind() Kind {
	return Kind{Kind: "Secret", Resource: "secrets", IfUnreadable: "certificates and passwords are not checked"}
}

// RouteKinds lists the routes of Gateway API.
func RouteKinds() []string { return strings.Fields("HTTPRoute GRPCRoute TLSRoute TCPRoute UDPRoute") }

// Kinds lists what a conversion reads: the kinds of the products, then the common ones. Secrets are not among them.
func Kinds(products []Product) []Kind {
	var all []Kind
	for _, p := range products {
		all = append(all, p.Kinds...)
	}
	all = append(all,
		Kind{Kind: "ConfigMap", Resource: "configmaps"},
		Kind{Group: "apps", Kind: "Deployment", Resource: "deployments"},
		Kind{Group: "apps", Kind: "DaemonSet", Resource: "daemonsets"},
		Kind{Group: "cert-manager.io", Kind: "Certificate", Resource: "certificates"},
		Kind{Group: "cert-manager.io", Kind: "Issuer", Resource: "issuers"},
		Kind{Group: "cert-manager.io", Kind: "ClusterIssuer", Resource: "clusterissuers", ClusterScoped: true},
		Kind{Group: "helm.toolkit.fluxcd.io", Kind: "HelmRelease", Resource: "helmreleases"},
		Kind{Group: "source.toolkit.fluxcd.io", Kind: "OCIRepository", Resource: "ocirepositories"},
		Kind{Group: "helm.cattle.io", Kind: "HelmChart", Resource: "helmcharts"},
		Kind{Group: "helm.cattle.io", Kind: "HelmChartConfig", Resource: "helmchartconfigs"},
		Kind{Group: "argoproj.io", Kind: "Application", Resource: "applications"},
	)
	all = append(all, NetworkPolicyKinds()...)
	commonKindNames := strings.Fields("Ingress IngressClass Service EndpointSlice Namespace EdgePolicy")
	for _, k := range snapshot.Kinds() {
		alreadyListed := slices.ContainsFunc(all, func(other Kind) bool { return other.Group == k.Group && other.Kind == k.BareName() })
		isPolicyOfOtherProduct := k.Feature == snapshot.ForeignPolicies
		isGatewayAPI := k.Group == snapshot.GatewayGroup
		needed := isPolicyOfOtherProduct || isGatewayAPI || slices.Contains(commonKindNames, k.Name)
		if needed && !alreadyListed {
			all = append(all, Kind{Group: k.Group, Kind: k.BareName(), Resource: k.Resource, ClusterScoped: !k.Namespaced})
		}
	}
	optional := []string{"Certificate", "HelmRelease", "OCIRepository", "Application", "EndpointSlice", "Namespace"}
	for i, k := range all {
		if slices.Contains(optional, k.Kind) {
			all[i].IfUnreadable = "objects that depend on them are not checked"
		}
	}
	return all
}

func hasAnyPrefix(text string, prefixes []string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(text, prefix) })
}

func containsAny(text string, parts []string) bool {
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(text, part) })
}
