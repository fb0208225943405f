package compose

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"reflect"
	"slices"
	"time"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Defaults are what the configuration says for upstreams and routes whose objects say nothing else. The zero value
// is what ingress-nginx does by default, with the policies that the zero values of the model mean.
type Defaults struct {
	// Algorithm is "" for round robin. ConsistentHash is none that could be a default.
	Algorithm model.Algorithm
	Ejection  model.Ejection
	Budget    model.RetryBudget
	// ServiceUpstream sends requests to the addresses of Services instead of their endpoints.
	ServiceUpstream bool
	// SameEndpoints is model.Upstream.SameEndpoints of all upstreams with a cookie or a hash.
	SameEndpoints bool `json:",omitzero"`
	// Timeouts are 5 s, 60 s and 60 s where they are zero.
	Timeouts model.Timeouts
	// Retry.Tries is 3 where it is zero. Retry.NonIdempotent follows Settings.DefaultProfile.RetryNonIdempotent.
	Retry model.Retry
}

// What ingress-nginx does by default (proxy-connect-timeout, proxy-send-timeout, proxy-read-timeout,
// proxy-next-upstream-tries).
const (
	connectTimeout  = 5 * time.Second
	transferTimeout = 60 * time.Second
	triesPerRequest = 3
)

// complete fills in what is zero.
func (d Defaults) complete(p model.Profile) Defaults {
	for _, t := range []struct {
		value *time.Duration
		unset time.Duration
	}{{&d.Timeouts.Connect, connectTimeout}, {&d.Timeouts.Send, transferTimeout}, {&d.Timeouts.Read, transferTimeout}} {
		if *t.value <= 0 {
			*t.value = t.unset
		}
	}
	if d.Retry.Tries <= 0 {
		d.Retry.Tries = triesPerRequest
	}
	d.Retry.NonIdempotent = p.RetryNonIdempotent
	if d.Algorithm == "" {
		d.Algorithm = model.RoundRobin
	}
	return d
}

// policy is how one upstream is balanced and watched, and where its peers come from.
type policy struct {
	upstream model.Upstream // without ID and Peers
	// service takes the address of the Service for the only peer.
	service bool
	mode    model.ReachMode
}

// policyOf joins what the configuration, the Service and the object say; the later wins. service may be nil, and so
// may each of overs.
func (b *Builder) policyOf(service *snapshot.Service, overs ...*claim.Balancing) policy {
	d := &b.options.Defaults
	p := policy{
		upstream: model.Upstream{Algorithm: d.Algorithm, Ejection: d.Ejection, Budget: d.Budget},
		service:  d.ServiceUpstream || b.options.Reach == model.ReachService,
		mode:     b.options.Reach,
	}
	if service != nil {
		p.upstream.ClientIP = service.ClientIP
		p.lay(b.servicePolicies[service.Key])
	}
	for _, over := range overs {
		p.lay(over)
	}
	if c := p.upstream.Cookie; c != nil && c.Persistent && service != nil {
		c.Key = cookieKey(&service.Meta)
	}
	// ingress-nginx forms subsets in the order of the EndpointSlices, which differs between its own pods.
	u := &p.upstream
	if u.SameEndpoints = d.SameEndpoints && (u.Cookie != nil || len(u.Hash) > 0 && u.Subset == 0); !u.SameEndpoints {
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

// withWrittenPort notes in a sticky cookie how the backend names its port, unless it does so by its number.
func withWrittenPort(over *claim.Balancing, backend claim.Backend, port uint16) *claim.Balancing {
	if over == nil || !over.Affinity || backend.PortNumber == port {
		return over
	}
	named := *over
	named.Cookie.Port = backend.Port()
	return &named
}

// cookieKey is what every host that reads the same cluster knows, and no client: made of the UID of the Service.
// A manifest without one has only its name to give.
func cookieKey(m *snapshot.Meta) string {
	secret := m.UID
	if secret == "" {
		secret = m.String()
	}
	sum := sha256.Sum256([]byte("headgate sticky cookie " + secret))
	return hex.EncodeToString(sum[:16])
}

// lay lays what annotations say over a policy.
func (p *policy) lay(a *claim.Balancing) {
	if a == nil {
		return
	}
	u := &p.upstream
	if a.Algorithm != "" {
		u.Algorithm = a.Algorithm
	}
	if len(a.Hash) > 0 {
		u.Algorithm, u.Hash, u.Subset = model.ConsistentHash, a.Hash, a.Subset()
		u.ClientIP = 0 // a client that is bound by its address would never be hashed
	}
	if a.Affinity {
		cookie := a.Cookie
		u.Cookie = &cookie
	}
	if a.Reach != "" {
		p.mode, p.service = a.Reach, a.Reach == model.ReachService
	}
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
			check.Path, check.Host, check.Statuses = "", "", nil
		}
		u.Check = &check
	}
	u.Ejection = layEjection(u.Ejection, a)
}

// usefulLimits leaves out a queue that nobody could stand in.
func usefulLimits(l model.Limits) model.Limits {
	if l.PeerRequests == 0 {
		l.Queue = 0
	}
	if l.Queue == 0 {
		l.QueueTimeout = 0
	}
	return l
}

// defaultEjectMax is what a zero model.Ejection.Max means.
const defaultEjectMax = 300 * time.Second

func layEjection(e model.Ejection, a *claim.Balancing) model.Ejection {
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
	// Either may come from another place than the other: what the annotation says holds.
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

// policyName tells the policies of one service apart: "", or a hash of what the object says where that changes
// anything. What configuration and Service say is not part of it: the upstream keeps its name, and the proxy the
// state of its peers, when that changes.
func policyName(over *claim.Balancing) string {
	text, err := json.Marshal(over)
	if err != nil {
		panic("compose: a policy cannot be written: " + err.Error()) // every field of it can
	}
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:4])
}

// choice is what the paths of one object to one service have in common.
type choice struct {
	policy string // name, or ""
	cookie bool   // a sticky cookie whose path is that of the rule
}

type choiceKey struct {
	over    *claim.Balancing
	service snapshot.Key
}

// choosePolicy finds out whether the object changes how the service is balanced.
func (h *hostBuild) choosePolicy(over *claim.Balancing, service *snapshot.Service) choice {
	if over == nil {
		return choice{}
	}
	key := choiceKey{over, service.Key}
	c, known := h.choices[key]
	if known {
		return c
	}
	own := h.policyOf(service, over)
	if !reflect.DeepEqual(own, h.policyOf(service)) {
		c.policy = policyName(over)
		store(&h.overlays, c.policy, over)
	}
	c.cookie = own.upstream.Cookie != nil && own.upstream.Cookie.Path == ""
	store(&h.choices, key, c)
	return c
}

// servicePolicy are the last good annotations of a Service.
type servicePolicy struct {
	kept   *KeptService
	values *claim.Balancing
	of     *snapshot.Service // nil: remembered
}

// readService reads annotations of a Service; readable is false when one of them is broken.
func (b *Builder) readService(in map[string]string) (values *claim.Balancing, readable bool, faults []annotations.Fault) {
	all, faults := b.serviceReader.Read(in)
	broken := slices.ContainsFunc(faults, func(f annotations.Fault) bool { return f.Kind == annotations.Invalid })
	return all.Balancing, !broken, faults
}

// takeServicePolicy reads the annotations of a Service that is new, changed or, when it is nil, gone.
func (b *Builder) takeServicePolicy(key snapshot.Key, service *snapshot.Service) {
	if service == nil || len(service.Annotations) == 0 {
		delete(b.servicePolicies, key)
		delete(b.memory.services, key)
		b.notes.set("service", key.String(), nil)
		return
	}
	values, readable, faults := b.readService(service.Annotations)
	last := b.memory.services[key]
	switch {
	case readable:
		last = &servicePolicy{&KeptService{key, service.UID, service.Annotations}, values, service}
		b.memory.services[key] = last
	case !last.standsFor(service.UID):
		delete(b.memory.services, key)
		last = nil
	}
	b.servicePolicies[key] = nil
	if last != nil {
		b.servicePolicies[key] = last.values
	}
	var problems []problem.Problem
	for _, f := range faults {
		p := problem.New(problem.ObjectOf("Service", &service.Meta), annotations.Field(f.Name), f.Kind.Reason(), f.Message)
		switch {
		case f.Kind != annotations.Invalid:
			p = p.AsWarning()
		case last != nil:
			p = p.UntilThen(problem.LastGood, "its last good annotations hold")
		default:
			p = p.UntilThen(problem.LeftOut, "the Service is balanced as if it had no annotations of ours")
		}
		problems = append(problems, p)
	}
	b.notes.set("service", key.String(), problems)
}
