package snapshot

import (
	"maps"
	"slices"
	"strings"
)

const (
	// SourceRangesPolicy is Cilium's annotation. The value "deny" makes the source ranges a deny list.
	SourceRangesPolicy = "service.cilium.io/src-ranges-policy"
	// ClientCertificatePrefix begins the annotations by which LoxiLB asks a Service's clients for a certificate.
	ClientCertificatePrefix = "loxilb.io/mtls-frontend-"
)

// DeniesSourceRanges reports whether a Service's annotations make its source ranges a deny list. isKnown is false for a policy other than
// allow and deny.
func DeniesSourceRanges(annotations map[string]string) (denies, isKnown bool) {
	policy := strings.ToLower(annotations[SourceRangesPolicy])
	return policy == "deny", slices.Contains([]string{"", "allow", "deny"}, policy)
}

// ClientCertificateAnnotation returns the first of a Service's annotations by which LoxiLB asks for a certificate, or "".
func ClientCertificateAnnotation(annotations map[string]string) string {
	if annotations[ClientCertificatePrefix+"mode"] == "disabled" {
		return ""
	}
	for _, name := range slices.Sorted(maps.Keys(annotations)) {
		if strings.HasPrefix(name, ClientCertificatePrefix) {
			return name
		}
	}
	return ""
}

// ChoosesNetwork reports whether an annotation of another load balancer chooses where a Service's address is reachable.
func ChoosesNetwork(name, value string) bool {
	switch name {
	case kubeVIPPrefix + "serviceInterface", "service.cilium.io/node", "service.cilium.io/node-selector", "purelb.io/service-group",
		"loxilb.io/poolSelect":
		return true
	case "service.cilium.io/type":
		return value != "LoadBalancer"
	case "service.beta.kubernetes.io/aws-load-balancer-scheme", "networking.gke.io/load-balancer-type":
		return strings.EqualFold(value, "internal")
	}
	// Most clouds have a switch such as service.beta.kubernetes.io/azure-load-balancer-internal.
	isCloudSwitch := strings.HasPrefix(name, "service.beta.kubernetes.io/") &&
		(strings.HasSuffix(name, "-load-balancer-internal") || strings.HasSuffix(name, "-internal-load-balancer"))
	return isCloudSwitch && value != "false"
}

func concernsLoadBalancer(name, value string) bool {
	restrictsClients := slices.Contains([]string{SourceRangesAnnotation, SourceRangesPolicy}, name) ||
		strings.HasPrefix(name, ClientCertificatePrefix)
	return restrictsClients || BelongsToOtherLoadBalancer(name) || ChoosesNetwork(name, value)
}
