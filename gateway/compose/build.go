// Package compose turns the claims of all sources, and the Services and Secrets that they name, into the model
// that headgate serves and a list of problems. It settles conflicts and keeps last good versions, whatever
// the kind of object behind a claim.
//
// It never fails as a whole: a bad object costs itself. It does no I/O, reads no clock and
// logs nothing; the one reconcile loop runs it.
//
// What did not change from one build to the next is not computed again: inputs are compared by pointer,
// and only the hosts, upstreams and certificates that a changed input reaches are built again.
//
// The files ingress_*.go hold what only ingress-nginx does, and rule_*.go what only the rules of Gateway API need.
// Both make their routes in route.go, which knows them only as a dialect.
package compose

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/filter"
	"headgate/gateway/forward"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// Options are what the administrator's configuration says about the translation.
type Options struct {
	// Sources are the kinds of objects whose claims are served.
	Sources []claim.Source
	// AllowLoopback accepts loopback addresses as upstream addresses.
	AllowLoopback bool
	// Deny refuses more networks as upstream addresses; Allow makes exceptions (see reach.Config).
	Deny, Allow []netip.Prefix
	// OwnAddresses of this host, APIServers and VIPs are refused as upstream addresses.
	OwnAddresses, APIServers, VIPs []netip.Addr
	// EdgeAddresses are those of other edge hosts as they were found, PublicAddresses those of the configuration by which clients
	// reach the gateway; both are refused at the GatewayPorts alone (see reach.Config).
	EdgeAddresses, PublicAddresses []netip.Addr
	GatewayPorts                   []uint16
	// Settings stand in the model as they are, but for DefaultCertificate, which becomes "" when there is no
	// such Secret, and DefaultProfile.BodyClass, which follows DefaultMaxBodyBytes.
	Settings model.Settings
	// AllowedResponseHeaders are the headers that objects may set from ConfigMaps.
	AllowedResponseHeaders []string
	// RedirectStatus is that of redirects to https, and from or to "www."; 0 means 308.
	RedirectStatus int
	// SharedConfigMaps may be named from any namespace.
	SharedConfigMaps []snapshot.Key
	// RequireReferenceGrants makes an ExternalName or a URL need a ReferenceGrant to name a Service of another namespace.
	RequireReferenceGrants bool `json:",omitzero"`
	// Policies apply to all Ingresses and routes of their namespaces.
	Policies []edgepolicy.Default `json:",omitempty"`
	// OwnNamespace is that of headgate. Its Gateways are the administrator's.
	OwnNamespace string `json:",omitempty"`
	// ErrorBackend is the Service for the error pages of objects that name none; the zero value means the gateway's own pages.
	ErrorBackend snapshot.Key
	// Listeners stand in the model, sorted.
	Listeners []model.Listener
	// Addresses are the pools for claims that ask for addresses. HostPorts are not forwarded from the hosts' own addresses.
	Addresses ipam.Config
	HostPorts []HostPort
	// DirectReturn is the default for load balancers with externalTrafficPolicy: Local.
	DirectReturn bool `json:",omitzero"`
	// DefaultMaxBodyBytes caps request bodies; 0 means no limit.
	DefaultMaxBodyBytes int64
	// RuleMaxBodyBytes does so for HTTPRoutes.
	RuleMaxBodyBytes int64 `json:",omitzero"`
	// Defaults hold where neither object nor Service says anything.
	Defaults Defaults
	Firewall filter.FirewallOptions
	// NoCountries is that of filter.Options.
	NoCountries string     `json:",omitempty"`
	ACME        claim.ACME `json:",omitzero"`
	// Dashboard says how the daemon's own dashboard is published.
	Dashboard Dashboard
	// Reach is the mode of Services without an annotation. Reconnect is that of upstreams whose ways are probed (model.Upstream).
	Reach     model.ReachMode
	Reconnect time.Duration
	// ProfileName is nginxconf.ProfileName; RejectProfile needs it to know a profile by its name.
	ProfileName func(model.Profile) string
}

// Result is one build.
type Result struct {
	Model *model.Model
	// Problems are sorted and hold nothing twice.
	Problems []problem.Problem
	// Served are the objects that are meant for this gateway, by kind and sorted: their status is ours.
	Served map[string][]snapshot.Key
	// Report holds the statuses of the source that is a claim.Reporter, or is nil.
	Report claim.Report
	// Policies has all EdgePolicies, sorted by key.
	Policies []*edgepolicy.Status
	// Providers are the values of type provider.Provider that are to be fetched, sorted; the answers belong into Snapshot.Providers.
	Providers []*model.Shared
	// Leases are the addresses of the objects that ask for some, the oldest object first, and Pools where they come from.
	Leases []ipam.Lease
	Pools  []ipam.Pool
	Direct DirectReturn
	// RefusedPorts are those of RefusePorts that a listener still needs.
	RefusedPorts map[netip.AddrPort]string
	// ForwardedPorts are those of TCP listeners on the hosts' own addresses. RefusePorts may name them, too.
	ForwardedPorts []netip.AddrPort
	// UDPPorts are those of UDP listeners on the hosts' own addresses, and TakenUDP is what ReportTakenUDP said of them.
	UDPPorts []netip.AddrPort
	TakenUDP map[netip.AddrPort]TakenPort
	// ClosedStreams are not in the model until they have peers.
	ClosedStreams []*model.Stream
	// ExternalNames are to be resolved, sorted; the answers belong into Snapshot.Resolutions.
	ExternalNames []string
	// Checks are the active health checks to be run, sorted by upstream; the answers belong into Snapshot.Verdicts.
	Checks []Check
	// Backends are what the planner of gateway/reach has to find ways for, sorted by upstream. Its answer belongs into UseWays, and
	// Ways is the one that this build has used.
	Backends []*reach.Backend
	Ways     *reach.Table
	// PeerSecrets are the Secrets that objects name for TLS to their peers or for authentication, sorted. A source that does not read all Secrets
	// reads these.
	PeerSecrets []snapshot.Key
	// CertificateSecrets are the other Secrets that are named for certificates and may have type Opaque, sorted. They are read likewise.
	CertificateSecrets []snapshot.Key
	// Orders are the names that need a certificate from ACME, sorted. The certificates belong into Snapshot.Secrets, under claim.IssuedKey.
	Orders []claim.Order
	// ConfigMaps are those that objects name, sorted. A source need not read others.
	ConfigMaps []snapshot.Key
	// UnknownRegexes are to be checked by the proxy, sorted; until LearnRegexes their routes are held back:
	// the last good version of the object is served, else 503.
	UnknownRegexes []string
}

// Builder builds models and remembers what must outlive a build: results of unchanged inputs, last good
// versions, the proxy's verdicts. It is not safe for concurrent use.
type Builder struct {
	options Options
	readers map[string]claim.Reader // by kind
	// serviceReader reads the annotations of Services.
	serviceReader  *annotations.Reader
	restrictions   claim.Restrictions
	commonChecks   string // model.Route.Checks of a route that has only the restrictions
	refuse         *reach.List
	ways           *reach.Table
	directVerdicts map[forward.Key]forward.Verdict
	profile        model.Profile // of routes that ask for nothing else
	mostProfiles   int           // maxProfiles; tests have less
	policyRoom     int64         // maxPolicyBytes; likewise
	rooms                        // likewise

	// memory is all that a build takes from earlier ones. The rest could be computed again from the snapshot.
	memory memory
	inputs inputs
	outputs
}

// memory is the history that a build depends on.
type memory struct {
	lastGood     map[objectID]*version         // the newest version that could be served
	regexes      map[objectID]*version         // the newest version with regexes that were all accepted, open or closed
	certificates map[snapshot.Key]*certificate // by Secret: the newest that was good
	verdicts     map[string]string             // by regex: "" or the proxy's error
	rejected     map[string]string             // by profile name: why
	peers        map[snapshot.Key]*KeptSecret  // by Secret: the newest that was good
	// services are the last good annotations by Service.
	services map[snapshot.Key]*servicePolicy
	// policies are the newest valid versions.
	policies map[snapshot.Key]*edgepolicy.Policy
	// leasedHere are the addresses of this host that come from leases, present or past. Neither list is changed in place.
	leases     []ipam.Lease
	leasedHere []netip.Addr
	// refusedPorts is what RefusePorts said, and takenUDP what ReportTakenUDP said. Neither is changed in place.
	refusedPorts map[netip.AddrPort]string
	takenUDP     map[netip.AddrPort]TakenPort
}

func newMemory() memory {
	return memory{
		lastGood:     map[objectID]*version{},
		regexes:      map[objectID]*version{},
		certificates: map[snapshot.Key]*certificate{},
		verdicts:     map[string]string{},
		rejected:     map[string]string{},
		peers:        map[snapshot.Key]*KeptSecret{},
		services:     map[snapshot.Key]*servicePolicy{},
		policies:     map[snapshot.Key]*edgepolicy.Policy{},
	}
}

func (m memory) clone() memory {
	return memory{
		lastGood: maps.Clone(m.lastGood), regexes: maps.Clone(m.regexes), certificates: maps.Clone(m.certificates), verdicts: maps.Clone(m.verdicts),
		rejected: maps.Clone(m.rejected), peers: maps.Clone(m.peers), services: maps.Clone(m.services), policies: maps.Clone(m.policies),
		leases: m.leases, leasedHere: m.leasedHere, refusedPorts: m.refusedPorts, takenUDP: m.takenUDP,
	}
}

// New makes a Builder.
func New(o Options) *Builder {
	b := &Builder{
		options:       o,
		readers:       map[string]claim.Reader{},
		serviceReader: annotations.NewServiceReader(),
		restrictions:  restrictionsOf(o.Sources),
		refuse:        o.refuse(),
		ways:          &reach.Table{},
		memory:        newMemory(),
		policyRoom:    maxPolicyBytes,
		mostProfiles:  maxProfiles,
		rooms:         roomsFor(o.Settings.StateMemoryBytes),
	}
	for _, source := range o.Sources {
		b.readers[source.Kind()] = source.NewReader()
	}
	b.commonChecks = identifyChecks(b.restrictions.Guards, b.restrictions.Withheld, b.restrictions.Clients)
	b.shareRegexVerdicts()
	b.options.Listeners = sortedListeners(o.Listeners)
	b.profile = o.Settings.DefaultProfile
	b.profile.BodyClass = model.ExactBody(o.DefaultMaxBodyBytes)
	b.options.Defaults = o.Defaults.complete(b.profile)
	b.inputs = newInputs()
	b.outputs = newOutputs()
	return b
}

// Build translates a snapshot. now decides only whether a certificate is in its time.
func (b *Builder) Build(s *snapshot.Snapshot, now time.Time) *Result {
	b.presize(s)
	b.takeIn(s)
	b.resolvePolicies()
	b.settle()
	b.shareState()
	b.preparseSecrets()
	b.allocate()
	touched := make([]model.HostKey, 0, len(b.inputs.dirtyHosts))
	for name := range b.inputs.dirtyHosts {
		touched = append(touched, model.HostKey{Name: name})
	}
	b.markHosts()
	touched = slices.AppendSeq(touched, b.buildHosts())
	b.limitServers()
	b.limitProfiles()
	b.placeListeners(touched)
	b.buildStreams()
	b.settleNames(touched)
	b.listOrders(touched)
	b.closeGaps(touched)
	b.buildUpstreams()
	b.sharePeers()
	b.checkCertificates(now)
	b.forget()
	b.memo.Forget(b.inUse)
	r := b.result(s)
	b.addReport(r)
	if len(r.UnknownRegexes) == 0 { // else an object is held back that may name a Secret
		b.forgetPeers()
	}
	return r
}

// LearnRegexes takes the proxy's verdict on patterns of Result.UnknownRegexes: "" for one that compiles,
// else the error text. The next Build uses it.
func (b *Builder) LearnRegexes(verdicts map[string]string) {
	changed := map[string]bool{}
	for pattern, verdict := range verdicts {
		if old, known := b.memory.verdicts[pattern]; !known || old != verdict {
			b.memory.verdicts[pattern] = verdict
			changed[pattern] = true
		}
	}
	b.shareRegexVerdicts()
	for e := range b.inputs.withPatterns {
		learn := func(pattern string) {
			if changed[pattern] {
				b.inputs.unsettled[e] = struct{}{}
			}
		}
		e.parsed.eachPattern(learn)
		if e.served != nil {
			e.served.eachPattern(learn)
		}
	}
}

// RejectProfile makes every route of the profile answer 503, with a Problem of reason ConfigRejected, from
// the next Build on: nginx -t did not accept it. why says what nginx said. The default profile, "", is
// never rejected: nothing could be served without it. Without Options.ProfileName nothing is.
func (b *Builder) RejectProfile(profileName, why string) {
	b.RejectProfileOfChanges(profileName, why)
	for u := range b.units {
		b.inputs.markUnit(u)
	}
}

// RejectProfileOfChanges is RejectProfile for the hosts that are built again anyway. It is for a Builder whose model is not served.
func (b *Builder) RejectProfileOfChanges(profileName, why string) {
	if profileName != "" && b.options.ProfileName != nil {
		b.memory.rejected[profileName] = why
	}
}

func sortedListeners(in []model.Listener) []model.Listener {
	out := slices.Clone(in)
	slices.SortFunc(out, func(a, b model.Listener) int { return a.Address.Compare(b.Address) })
	return out
}
