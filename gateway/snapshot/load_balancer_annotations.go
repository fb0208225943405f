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

// ChoosesNetwork reports whether an annotation of another load balancer chooses where a Service's address is reachable. The daemon
// and the migrations share this list.
func ChoosesNetwork(name, value string) bool {
	switch name {
	case kubeVIPPrefix + "serviceInterface", "service.cilium.io/node", "service.cilium.io/node-selector", "purelb.io/service-group",
		"loxilb.io/poolSelect":
		return true
	case "service.cilium.io/type":
		return value != "LoadBalancer"
	}
	clouds := strings.Fields(`service.beta.kubernetes.io service.kubernetes.io cloud.google.com networking.gke.io yandex.cloud
		load-balancer.hetzner.cloud oci-network-load-balancer.oraclecloud.com`)
	// A cloud has the word either in the name (azure-load-balancer-internal: "true") or in the value (load-balancer-type: Internal).
	domain, setting, _ := strings.Cut(name, "/")
	isSwitch := strings.Contains(setting, "internal") || setting == "scw-loadbalancer-private" || setting == "disable-public-network"
	return slices.Contains(clouds, domain) &&
		(isSwitch && value != "false" || strings.EqualFold(value, "internal") || strings.EqualFold(value, "intranet"))
}

func concernsLoadBalancer(name, value string) bool {
	restrictsClients := slices.Contains([]string{SourceRangesAnnotation, SourceRangesPolicy}, name) ||
		strings.HasPrefix(name, ClientCertificatePrefix)
	return restrictsClients || BelongsToOtherLoadBalancer(name) || ChoosesNetwork(name, value)
}
