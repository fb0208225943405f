package core

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/filter"
	"headgate/gateway/foreign"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// Options are what the administrator's configuration says about the translation.
type Options struct {
	// Sources are the kinds of objects whose claims are served.
	Sources []claim.Source `json:"Sources"`
	// AllowLoopback accepts loopback addresses as upstream addresses.
	AllowLoopback bool `json:"AllowLoopback"`
	// Deny refuses more networks as upstream addresses; Allow makes exceptions (see reach.Config).
	Deny  []netip.Prefix `json:"Deny"`
	Allow []netip.Prefix `json:"Allow"`
	// OwnAddresses of this host, APIServers and VIPs are refused as upstream addresses.
	OwnAddresses []netip.Addr `json:"OwnAddresses"`
	APIServers   []netip.Addr `json:"APIServers"`
	VIPs         []netip.Addr `json:"VIPs"`
	// ControlPlane is closed to the objects of the cluster. Its VIP is not among the VIPs.
	ControlPlane reach.ControlPlane `json:"ControlPlane,omitzero"`
	// EdgeAddresses are those of other edge hosts as they were found, PublicAddresses those of the configuration by which clients
	// reach the gateway; both are refused at the GatewayPorts alone (see reach.Config).
	EdgeAddresses   []netip.Addr `json:"EdgeAddresses"`
	PublicAddresses []netip.Addr `json:"PublicAddresses"`
	GatewayPorts    []uint16     `json:"GatewayPorts"`
	// Settings stand in the model as they are, but for DefaultCertificate, which becomes "" when there is no
	// such Secret, and DefaultProfile.BodyClass, which follows DefaultMaxBodyBytes.
	Settings model.Settings `json:"Settings"`
	// AllowedResponseHeaders are the headers that objects may set from ConfigMaps.
	AllowedResponseHeaders []string `json:"AllowedResponseHeaders"`
	// RedirectStatus is that of redirects to https, and from or to "www."; 0 means 308.
	RedirectStatus int `json:"RedirectStatus"`
	// SharedConfigMaps may be named from any namespace.
	SharedConfigMaps []snapshot.Key `json:"SharedConfigMaps"`
	// RequireReferenceGrants makes an ExternalName or a URL need a ReferenceGrant to name a Service of another namespace.
	RequireReferenceGrants bool `json:"RequireReferenceGrants,omitzero"`
	// Policies apply to all Ingresses and routes of their namespaces.
	Policies []edgepolicy.Default `json:"Policies,omitempty"`
	// ClassPolicies apply in addition to the Ingresses of a class. The keys are values of claim.Claim.ListedClass.
	ClassPolicies map[string][]edgepolicy.Default `json:"ClassPolicies,omitempty"`
	// Mappings attach policies to Services. The sources get them, too, for their own kinds.
	Mappings foreign.Mappings `json:"Mappings,omitzero"`
	// ExclusiveAddresses serve HTTP and TLS only for the listed Gateways, and for nobody while those do not exist.
	ExclusiveAddresses map[netip.Addr][]snapshot.Key `json:"ExclusiveAddresses,omitempty"`
	// OwnNamespace is that of headgate. Its Gateways are the administrator's.
	OwnNamespace string `json:"OwnNamespace,omitempty"`
	// ErrorBackend is the Service for the error pages of objects that name none; the zero value means the gateway's own pages.
	ErrorBackend snapshot.Key `json:"ErrorBackend"`
	// Listeners stand in the model, sorted.
	Listeners []model.Listener `json:"Listeners"`
	// Addresses are the pools for claims that ask for addresses. HostPorts are not forwarded from the hosts' own addresses.
	Addresses ipam.Config `json:"Addresses"`
	HostPorts []HostPort  `json:"HostPorts"`
	// DirectReturn is the default for load balancers with externalTrafficPolicy: Local.
	DirectReturn bool `json:"DirectReturn,omitzero"`
	// DefaultMaxBodyBytes caps request bodies; 0 means no limit.
	DefaultMaxBodyBytes int64 `json:"DefaultMaxBodyBytes"`
	// RuleMaxBodyBytes does so for HTTPRoutes.
	RuleMaxBodyBytes int64 `json:"RuleMaxBodyBytes,omitzero"`
	// Defaults hold where neither object nor Service says anything.
	Defaults Defaults               `json:"Defaults"`
	Firewall filter.FirewallOptions `json:"Firewall"`
	// NoCountries is that of filter.Options.
	NoCountries string     `json:"NoCountries,omitempty"`
	ACME        claim.ACME `json:"ACME,omitzero"`
	// Dashboard says how the daemon's own dashboard is published.
	Dashboard Dashboard `json:"Dashboard"`
	// Reach is the mode of Services without an annotation. Reconnect is that of upstreams whose ways are probed (model.Upstream).
	Reach     model.ReachMode `json:"Reach"`
	Reconnect time.Duration   `json:"Reconnect"`
	// ProfileName is nginxconf.ProfileName; RejectProfile needs it to know a profile by its name.
	ProfileName func(model.Profile) string `json:"ProfileName"`
}

// DenyList makes the list of the addresses that no request is sent to.
func (o Options) DenyList() *reach.List {
	return reach.New(reach.Config{
		AllowLoopback: o.AllowLoopback, Deny: o.Deny, Allow: o.Allow, Own: o.OwnAddresses, APIServers: o.APIServers,
		VIPs: o.VIPs, Edge: slices.Concat(o.EdgeAddresses, o.PublicAddresses), GatewayPorts: o.GatewayPorts, ControlPlane: o.ControlPlane,
	})
}

// IsExclusive reports whether the administrator has reserved an address for certain Gateways.
func (o *Options) IsExclusive(a netip.Addr) bool { return len(o.ExclusiveAddresses[a]) > 0 }

// RedirectStatusOrDefault returns RedirectStatus, or 308 if that is not set.
func (o *Options) RedirectStatusOrDefault() int { return cmp.Or(o.RedirectStatus, redirectToHTTPS) }

// Defaults are what the configuration says for upstreams and routes whose objects say nothing else. The zero value
// is what ingress-nginx does by default, with the policies that the zero values of the model mean.
type Defaults struct {
	// Algorithm is "" for round robin. ConsistentHash is none that could be a default.
	Algorithm model.Algorithm   `json:"Algorithm"`
	Ejection  model.Ejection    `json:"Ejection"`
	Budget    model.RetryBudget `json:"Budget"`
	// ServiceUpstream sends requests to the addresses of Services instead of their endpoints.
	ServiceUpstream bool `json:"ServiceUpstream"`
	// SameEndpoints is model.Upstream.SameEndpoints of all upstreams with a cookie or a hash.
	SameEndpoints bool `json:"SameEndpoints,omitzero"`
	// Timeouts are 5 s, 60 s and 60 s where they are zero.
	Timeouts model.Timeouts `json:"Timeouts"`
	// Retry.Tries is 3 where it is zero. Retry.NonIdempotent follows Settings.DefaultProfile.RetryNonIdempotent.
	Retry model.Retry `json:"Retry"`
	// ExplicitReadTimeout is true if the administrator has set Timeouts.Read to its default of 60 s. See model.Route.FixedTimeout.
	ExplicitReadTimeout bool `json:"ExplicitReadTimeout,omitzero"`
	// ExplicitBuffering is true if the administrator has asked for request buffering on all Ingresses. See model.Route.MustBuffer.
	ExplicitBuffering bool `json:"ExplicitBuffering,omitzero"`
}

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

// What ingress-nginx does by default (proxy-connect-timeout, proxy-send-timeout, proxy-read-timeout,
// proxy-next-upstream-tries).
const (
	connectTimeout  = 5 * time.Second
	transferTimeout = 60 * time.Second
	triesPerRequest = 3
)

// HostPort is a port that the edge hosts need on their own addresses.
type HostPort struct {
	Port uint16 `json:"Port"`
	// Setting is the key of the configuration that names it.
	Setting string `json:"Setting"`
	// OnVIPs is set if they need it on the VIPs, too.
	OnVIPs bool `json:"OnVIPs,omitempty"`
}

// redirectToHTTPS is the default status of ingress-nginx (http-redirect-code).
const redirectToHTTPS = 308
