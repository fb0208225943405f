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

// balancing holds the effective load-balancing and health-check settings of one upstream, and says where its endpoints come from.
type balancing struct {
	upstream model.Upstream // without ID and Peers
	// useClusterIP sends traffic to the Service's cluster IP instead of its pods.
	service  bool
	mode     model.ReachMode
	clusters claim.ClusterScope
}

// balancingOf merges the configured defaults, the Service's annotations and the overrides of an Ingress or route. Later settings win.
// service and each override may be nil.
func (st *Stage) balancingOf(service *snapshot.Service, overs ...*claim.Balancing) balancing {
	d := &st.Options.Defaults
	p := balancing{
		upstream: model.Upstream{Algorithm: d.Algorithm, Ejection: d.Ejection, Budget: d.Budget},
		service:  d.ServiceUpstream || st.Options.Reach == model.ReachService,
		mode:     st.Options.Reach,
	}
	if service != nil {
		p.upstream.ClientIP = service.ClientIP
		p.apply(st.ServiceAnnotations[service.Key])
	}
	for _, over := range overs {
		p.apply(over)
	}
	if c := p.upstream.Cookie; c != nil && c.Persistent && service != nil {
		c.Key = cookieKey(&service.Meta)
	}
	// SameEndpoints makes the proxy choose the same endpoints as ingress-nginx. That is impossible with hash subsets, because
	// ingress-nginx forms them in the order of the EndpointSlices, which differs even between its own pods.
	u := &p.upstream
	u.SameEndpoints = d.SameEndpoints && (u.Cookie != nil || len(u.Hash) > 0 && u.Subset == 0)
	if !u.SameEndpoints {
		u.Hash = addressAsText(u.Hash)
	}
	return p
}

// addressAsText hashes $binary_remote_addr as $remote_addr, so that clients keep their endpoints across upgrades.
func addressAsText(parts []model.HashPart) []model.HashPart {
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
	secret := cmp.Or(m.FormerUID, m.UID, m.String())
	sum := sha256.Sum256([]byte("headgate sticky cookie " + secret))
	return hex.EncodeToString(sum[:16])
}

// apply overrides the settings with the values that annotations set.
func (p *balancing) apply(a *claim.Balancing) {
	if a == nil {
		return
	}
	u := &p.upstream
	if a.Algorithm != "" {
		u.Algorithm = a.Algorithm
	}
	if len(a.Hash) > 0 {
		u.Algorithm = model.ConsistentHash
		u.Hash = a.Hash
		u.Subset = a.Subset()
		u.ClientIP = 0 // Affinity by client IP would take precedence over the hash.
	}
	if a.Affinity {
		cookie := a.Cookie
		u.Cookie = &cookie
	}
	if a.Reach != "" {
		p.mode = a.Reach
		p.service = a.Reach == model.ReachService
	}
	p.clusters = cmp.Or(a.Clusters, p.clusters)
	if a.ServiceUpstream != nil {
		p.service = *a.ServiceUpstream
	}
	if a.Limits != (model.Limits{}) {
		u.Limits = usefulLimits(a.Limits)
	}
	if a.RetryBudget != (model.RetryBudget{}) {
		u.Budget = a.RetryBudget
	}
	if a.SlowStart > 0 {
		u.SlowStart = a.SlowStart
	}
	if a.Check != nil && a.Check.Protocol != "" {
		check := *a.Check
		if check.Protocol == model.ProtocolTCP {
			check.Path = ""
			check.Host = ""
			check.Statuses = nil
		}
		u.Check = &check
	}
	u.Ejection = applyEjection(u.Ejection, a)
}

// normalizeLimits clears the queue settings that have no effect. Without a concurrency limit, no request is ever queued.
func usefulLimits(l model.Limits) model.Limits {
	if l.PeerRequests == 0 {
		l.Queue = 0
	}
	if l.Queue == 0 {
		l.QueueTimeout = 0
	}
	return l
}

// defaultEjectMax is used when model.Ejection.Max is zero.
const defaultEjectMax = 300 * time.Second

func applyEjection(e model.Ejection, a *claim.Balancing) model.Ejection {
	if a.Eject != nil {
		e.Off = !*a.Eject
	}
	if a.EjectFailures > 0 {
		e.Failures = a.EjectFailures
	}
	if len(a.EjectStatuses) > 0 {
		e.Statuses = a.EjectStatuses
	}
	if a.EjectTime > 0 {
		e.Base = a.EjectTime
	}
	if a.EjectMaxTime > 0 {
		e.Max = a.EjectMaxTime
	}
	// Base and Max can come from different sources. If Base exceeds Max, the value from this annotation wins.
	if most := cmp.Or(e.Max, defaultEjectMax); e.Base > most {
		if a.EjectTime > 0 {
			e.Max = e.Base
		} else {
			e.Base = most
		}
	}
	if e.Off {
		return model.Ejection{Off: true}
	}
	return e
}

// variantName returns a hash of an object's overrides, which distinguishes its upstream from the other upstreams of the same Service.
// The defaults and the Service's annotations are not hashed. When they change, the upstream therefore keeps its name, and the proxy
// keeps the state of its endpoints.
func variantName(over *claim.Balancing) string {
	text, err := json.Marshal(over)
	if err != nil {
		panic("compose: a policy cannot be written: " + err.Error()) // All its fields can be marshalled.
	}
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:4])
}

// VariantFor returns the name of the upstream variant that an object's annotations need, or "" if they change nothing for the Service.
// pathCookie is set if that upstream has a sticky cookie whose path is that of the rule.
func (st *Stage) VariantFor(service *snapshot.Service, over *claim.Balancing) (name string, pathCookie bool) {
	own := st.balancingOf(service, over)
	if !reflect.DeepEqual(own, st.balancingOf(service)) {
		name = variantName(over)
	}
	return name, own.upstream.Cookie != nil && own.upstream.Cookie.Path == ""
}
