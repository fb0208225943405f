package upstream

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"reflect"
	"slices"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

type balancing struct {
	template     model.Upstream // the upstream as the proxy will get it, but still without its ID and Peers
	useClusterIP bool
	reachMode    model.ReachMode
	clusters     claim.ClusterScope
}

// Later overrides win. service and each override may be nil.
func (st *Stage) balancingOf(service *snapshot.Service, overrides ...*claim.Balancing) balancing {
	defaults := &st.Options.Defaults
	merged := balancing{
		template:     model.Upstream{Algorithm: defaults.Algorithm, Ejection: defaults.Ejection, Budget: defaults.RetryBudget},
		useClusterIP: defaults.ServiceUpstream || st.Options.DefaultReachMode == model.ReachService,
		reachMode:    st.Options.DefaultReachMode,
	}
	if service != nil {
		merged.template.ClientIP = service.ClientIPAffinity // the timeout of sessionAffinity: ClientIP, or 0 if that is off
		merged.apply(st.ServiceAnnotations[service.Key])
	}
	for _, override := range overrides {
		merged.apply(override)
	}
	if cookie := merged.template.Cookie; cookie != nil && cookie.Persistent && service != nil {
		cookie.Key = cookieKey(&service.Meta)
	}
	// A session outlasts a pod's momentary backlog, so new sessions are spread evenly.
	hasSessions := merged.template.Cookie != nil || merged.template.ClientIP > 0
	if hasSessions && merged.template.Algorithm == model.Adaptive {
		merged.template.Algorithm = model.RoundRobin
	}
	// During a migration, headgate and ingress-nginx may serve side by side. With the option IngressNginxHashing, both send a client to the
	// same endpoint. That works for cookies, and for a hash that selects one endpoint.
	//
	// It cannot work for a hash that selects a subset of the endpoints. ingress-nginx forms its subsets in the order of the EndpointSlices,
	// and that order differs even between its own pods.
	settings := &merged.template
	hashesWithoutSubsets := len(settings.Hash) > 0 && settings.Subset == 0
	canMatchIngressNginx := settings.Cookie != nil || hashesWithoutSubsets
	settings.SameEndpoints = defaults.IngressNginxHashing && canMatchIngressNginx
	if !settings.SameEndpoints { // Hash the client IP as text. Its binary form is needed only to match ingress-nginx.
		settings.Hash = withTextClientIP(settings.Hash)
	}
	return merged
}

// withTextClientIP returns a copy of a hash key in which $remote_addr replaces $binary_remote_addr. Earlier releases of headgate hash the
// client IP as text for both variables. The binary form would give another hash, and an upgrade would then move clients to other endpoints.
func withTextClientIP(parts []model.HashPart) []model.HashPart {
	parts = slices.Clone(parts)
	for i, part := range parts {
		if part == (model.HashPart{Kind: model.HashVariable, Name: "binary_remote_addr"}) {
			parts[i].Name = "remote_addr"
		}
	}
	return parts
}

// cookieKey derives the secret key for sticky cookies from the Service's UID, which all edge hosts know and clients do not. A Service
// from a manifest file has no UID, so its name is used.
func cookieKey(m *snapshot.Meta) string {
	// FormerUID is the UID that the Service had in its previous cluster. Using it lets sessions survive a move.
	secret := cmp.Or(m.FormerUID, m.UID, m.String())
	sum := sha256.Sum256([]byte("headgate sticky cookie " + secret))
	return hex.EncodeToString(sum[:16])
}

func (b *balancing) apply(override *claim.Balancing) {
	if override == nil {
		return
	}
	settings := &b.template
	if override.Algorithm != "" {
		settings.Algorithm = override.Algorithm
	}
	if len(override.Hash) > 0 {
		settings.Algorithm = model.ConsistentHash
		settings.Hash = override.Hash
		settings.Subset = override.SubsetSize()
		settings.ClientIP = 0 // Affinity by client IP would take precedence over the hash.
	}
	if override.Affinity {
		cookie := override.Cookie
		settings.Cookie = &cookie
	}
	if override.Reach != "" {
		b.reachMode = override.Reach
		b.useClusterIP = override.Reach == model.ReachService
	}
	b.clusters = cmp.Or(override.Clusters, b.clusters)
	if override.ServiceUpstream != nil { // ingress-nginx's annotation service-upstream, which wins over the reach mode
		b.useClusterIP = *override.ServiceUpstream
	}
	if override.Limits != (model.Limits{}) {
		settings.Limits = normalizeLimits(override.Limits)
	}
	if override.RetryBudget != (model.RetryBudget{}) {
		settings.Budget = override.RetryBudget
	}
	settings.UpstreamOptions = settings.UpstreamOptions.With(&override.UpstreamOptions)
	if override.Check != nil && override.Check.Protocol != "" {
		check := *override.Check
		if check.Protocol == model.ProtocolTCP { // A TCP check only connects, so drop the HTTP settings.
			check.Path = ""
			check.Host = ""
			check.Statuses = nil
		}
		settings.Check = &check
	}
	settings.Ejection = applyEjection(settings.Ejection, override)
}

// Without a concurrency limit, no request is ever queued, and every abandoned one is cancelled anyway.
func normalizeLimits(l model.Limits) model.Limits {
	if l.PeerRequests == 0 {
		l.Queue = 0
	}
	if l.Queue == 0 {
		l.QueueTimeout = 0
		l.FairQueue = false
	}
	if l.PeerRequests == 0 && l.Requests == 0 {
		l.CancelAbandoned = false
	}
	return l
}

// defaultEjectMax is used when model.Ejection.Max is zero.
const defaultEjectMax = 300 * time.Second

func applyEjection(ejection model.Ejection, override *claim.Balancing) model.Ejection {
	if override.Eject != nil {
		ejection.Off = !*override.Eject
	}
	if override.EjectFailures > 0 {
		ejection.Failures = override.EjectFailures
	}
	if len(override.EjectStatuses) > 0 {
		ejection.Statuses = override.EjectStatuses
	}
	if override.EjectTime > 0 {
		ejection.Base = override.EjectTime
	}
	if override.EjectMaxTime > 0 {
		ejection.Max = override.EjectMaxTime
	}
	// This function runs once for each layer of settings, so Base and Max can come from different layers, and Base may exceed Max. The
	// value that the current override has set then wins.
	if maxTime := cmp.Or(ejection.Max, defaultEjectMax); ejection.Base > maxTime {
		if overrideSetsBase := override.EjectTime > 0; overrideSetsBase {
			ejection.Max = ejection.Base
		} else {
			ejection.Base = maxTime
		}
	}
	if ejection.Off {
		return model.Ejection{Off: true}
	}
	return ejection
}

// variantName returns a hash of the balancing settings of an Ingress or route. Such an object gets its own upstream for the Service, a
// "variant", and the hash tells the variants apart. The defaults and the Service's annotations are not hashed. When they change, the
// upstream therefore keeps its name, and the proxy keeps the state of its endpoints.
func variantName(override *claim.Balancing) string {
	text, err := json.Marshal(override)
	if err != nil {
		panic("compose: a policy cannot be written: " + err.Error()) // All its fields can be marshalled.
	}
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:4])
}

// VariantFor returns the name of the upstream variant that an object's annotations need, or "" if they change nothing for the Service.
// cookieUsesRulePath is true if the upstream has a sticky cookie without a configured path. The cookie then takes the path of the rule.
func (st *Stage) VariantFor(service *snapshot.Service, override *claim.Balancing) (name string, cookieUsesRulePath bool) {
	withOverride := st.balancingOf(service, override)
	if !reflect.DeepEqual(withOverride, st.balancingOf(service)) {
		name = variantName(override)
	}
	return name, withOverride.template.Cookie != nil && withOverride.template.Cookie.Path == ""
}
