package snapshot

import (
	"maps"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
)

// A live Service carries annotations of many tools, so only those count that are addressed to a load balancer or are named like access
// control. Each of them may restrict clients, unless it is listed as harmless. A gap in these lists keeps a Service private, and
// publishes none.
var (
	balancerAnnotation = lazyregexp.New(`(?i)^service\.|load-?balanc|lb[./-]|` +
		`^((beta\.)?cloud\.google\.com|networking\.gke\.io|yandex\.cloud|[\w.-]*\.(oraclecloud|civo|f5|vmware)\.com|[\w.-]*cloudscale\.ch)/|` +
		`(allow|deny|(white|black|block)list|\bacl\b|firewall|security-?group|source-?range|cidr|mtls|internal|private|restrict)[^/]*$`)

	// harmlessOwner matches the tools that only assign addresses, names or certificates.
	harmlessOwner = lazyregexp.New(`^(external-dns\.|service\.binding|` +
		`[\w.]*(headgate\.io|purelb\.io|lb\.kubesphere\.io|projectcalico\.org)/|service\.\w+\.openshift\.io/serving-cert-)`)

	// harmlessSetting matches whole names, after a provider's prefix such as "do-loadbalancer-".
	harmlessSetting = lazyregexp.New(`(?i)/((\w+-){0,2}load-?balancer[.-]|elb\.|azure-|oci-|oracle-)?(` + strings.Join(strings.Fields(`
		(cluster-)?id name description (use-)?hostname dns-label-name (additional-resource-)?tags resource-group
		class size(-unit|-slug)? shape(-flex-m..)? flavor(-id)? spec location (network-|availability-)?zone node-count network-tier l4-rbs
		address ipv[46] ip-address-type ipv6-disabled pip-name eip-allocations keep-floatingip staticIP use-private-ip disable-private-ingress
		(backend-|default-|app-)?protocols? (enable-|uses-)?proxy-?protocol(-v2)? (ssl|tls|http[s23]?)-ports? tls-(passthrough|secret)
		ssl-cert ssl-negotiation-policy certificate-(ids?|type) http-certificates disable-lets-encrypt-dns-records
		redirect-http-to-https http-redirect-https? x-forwarded-for
		[\w-]*(health-?(check|probe)|health-monitor|timeout|algorithm)[\w-]* (check|sticky-sessions|connection-draining|access-log)-[\w-]+
		cross-zone-load-balancing-enabled (target-group-)?attributes (nlb-)?target-type target-node-labels node-selector
		enable-backend-keepalive manage-backend-security-group-rules lbmode liveness probe\w+ epselect
		neg(-status)? backend-service target-pool (tcp|udp)-forwarding-rule alpn-policy listener-attributes\.[\w-]+ disable-tcp-reset
		disable-load-balancer-floating-ip proxy-delegation lb-l7 service-strategy ip-addresses throttle (is-)?preserve(-source)?
		topology-(mode|aware-hints) tolerate-unready-endpoints global(-sync-endpoint-slices)? shared affinity forwarding-mode`), "|") + `)$`)

	// harmlessPair matches NAME=VALUE, for the names that are harmless only with one provider or one value. GKE itself records the
	// firewall rule that it has made from the source ranges.
	harmlessPair = lazyregexp.New(`(?i)` + strings.Join(strings.Fields(`
		^[^=]*((aws|do|scw)-load-?balancer-type|(hetzner\.cloud|cilium\.io)/type|oraclecloud\.com/load-balancer-type)=
		^[^=]*(aws-load-balancer-subnets|azure-deny-all-except-load-balancer-source-ranges)=
		^service\.kubernetes\.io/firewall-rule(-for-hc)?= ^[^=]*security-list-management-mode=All$
		^[^=]*(scheme|type|network)=(external|internet|internet-facing|public)$
		^[^=]*(internal(-load-balancer)?|private|disable-public-network)=false$
		^[^=]*(src-ranges-policy=allow|mtls-frontend-mode=disabled|acl-status=off)$`), "|"))
)

// AsksForAddress reports whether an annotation is addressed to MetalLB, Cilium or kube-vip, or asks headgate for an address.
func AsksForAddress(name string) bool {
	return BelongsToOtherLoadBalancer(name) || name == ServicePrefix+"loadBalancerIPs"
}

// MayChooseNetwork is wider than ChoosesNetwork. It is for a Service that would lose its pool, and with it what the pool's name meant.
func MayChooseNetwork(name, value string) bool {
	isForBalancer := AsksForAddress(name) || balancerAnnotation.MatchString(name) && !MayRestrictClients(name, value)
	return ChoosesNetwork(name, value) || isForBalancer && strings.EqualFold(value, "internal")
}

// MayRestrictClients reports whether another load balancer may limit a Service's clients because of an annotation.
func MayRestrictClients(name, value string) bool {
	isHarmless := AsksForAddress(name) || harmlessOwner.MatchString(name) || harmlessSetting.MatchString(name) ||
		harmlessPair.MatchString(name+"="+value)
	return balancerAnnotation.MatchString(name) && !isHarmless
}

// firstRestriction returns the first annotation that may keep a Service private, or "". Source ranges do not count, because headgate
// enforces them.
func firstRestriction(annotations map[string]string) string {
	for _, name := range slices.Sorted(maps.Keys(annotations)) {
		isEnforced := name == SourceRangesAnnotation || name == SourceRangesPolicy
		if value := annotations[name]; !isEnforced && (MayChooseNetwork(name, value) || MayRestrictClients(name, value)) {
			return name
		}
	}
	return ""
}
