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

// Options are the parts of the administrator's configuration that affect how Kubernetes objects are translated into the model.
type Options struct {
	Sources       []claim.Source `json:"Sources"`
	AllowLoopback bool           `json:"AllowLoopback"`
	// Deny lists networks that are refused as upstream addresses, in addition to the built-in ones. Allow lists exceptions.
	Deny  []netip.Prefix `json:"Deny"`
	Allow []netip.Prefix `json:"Allow"`
	// The addresses of this host, of the Kubernetes API servers and of the VIPs are refused as upstream addresses.
	OwnAddresses []netip.Addr `json:"OwnAddresses"`
	APIServers   []netip.Addr `json:"APIServers"`
	VIPs         []netip.Addr `json:"VIPs"`
	// ControlPlane has the addresses of the Kubernetes control plane, which cluster objects may not use. If the control plane has a VIP,
	// that is listed here and not in VIPs.
	ControlPlane reach.ControlPlane `json:"ControlPlane,omitzero"`
	// EdgeAddresses are the discovered addresses of the other edge hosts. PublicAddresses are the configured addresses at which clients
	// reach the gateway. Both are refused as upstream addresses, but only on the GatewayPorts (see reach.Config).
	EdgeAddresses   []netip.Addr `json:"EdgeAddresses"`
	PublicAddresses []netip.Addr `json:"PublicAddresses"`
	GatewayPorts    []uint16     `json:"GatewayPorts"`
	// Settings are copied into the model, with two exceptions:
	//   - DefaultCertificate becomes "" if its Secret does not exist.
	//   - DefaultProfile.BodyClass, the size class of the request body limit, is derived from DefaultMaxBodyBytes.
	Settings model.Settings `json:"Settings"`
	// AllowedResponseHeaders are the headers that objects may set from ConfigMaps.
	AllowedResponseHeaders []string `json:"AllowedResponseHeaders"`
	// RedirectStatus is the HTTP status of redirects to HTTPS, and from or to "www.". 0 means 308.
	RedirectStatus int `json:"RedirectStatus"`
	// SharedConfigMaps may be referenced from any namespace.
	SharedConfigMaps []snapshot.Key `json:"SharedConfigMaps"`
	// RequireReferenceGrants demands a ReferenceGrant if an ExternalName or a URL points to a Service in another namespace.
	RequireReferenceGrants bool `json:"RequireReferenceGrants,omitzero"`
	// Policies are the EdgePolicies that headgate.yaml attaches to whole namespaces. MigrationMappings has its other entries.
	Policies []edgepolicy.Default `json:"Policies,omitempty"`
	// ClassPolicies lists additional policies for the Ingresses of a class. The key is the name of a class from the setting ingressClasses.
	ClassPolicies map[string][]edgepolicy.Default `json:"ClassPolicies,omitempty"`
	// MigrationMappings support a migration from another gateway product, whose access control headgate cannot enforce.
	MigrationMappings foreign.Mappings `json:"Mappings,omitzero"`
	// ExclusiveAddresses reserves HTTP and TLS on an address for the listed Gateways, even while those Gateways do not exist.
	ExclusiveAddresses map[netip.Addr][]snapshot.Key `json:"ExclusiveAddresses,omitempty"`
	// OwnNamespace is headgate's namespace. Gateways in it are trusted as belonging to the administrator.
	OwnNamespace string `json:"OwnNamespace,omitempty"`
	// ErrorBackend is the Service for the error pages of objects that name none; the zero value means the gateway's own pages.
	ErrorBackend snapshot.Key     `json:"ErrorBackend"`
	Listeners    []model.Listener `json:"Listeners"`
	Addresses    ipam.Config      `json:"Addresses"`
	OnHosts      OnHosts          `json:"OnHosts,omitzero"`
	// HostPorts are in use on the edge hosts' own addresses, so objects cannot listen on them there.
	HostPorts []HostPort `json:"HostPorts"`
	// DirectReturn makes direct server return the default for load balancers with externalTrafficPolicy: Local.
	DirectReturn bool `json:"DirectReturn,omitzero"`
	// DefaultMaxBodyBytes caps request bodies; 0 means no limit.
	DefaultMaxBodyBytes int64 `json:"DefaultMaxBodyBytes"`
	// HTTPRouteMaxBodyBytes caps the request bodies of HTTPRoutes.
	HTTPRouteMaxBodyBytes int64                  `json:"RuleMaxBodyBytes,omitzero"`
	Defaults              Defaults               `json:"Defaults"`
	Firewall              filter.FirewallOptions `json:"Firewall"`
	// WhyNoCountryLookup says why the country of a client IP cannot be looked up, or is "" if it can.
	WhyNoCountryLookup string     `json:"NoCountries,omitempty"`
	ACME               claim.ACME `json:"ACME,omitzero"`
	Dashboard          Dashboard  `json:"Dashboard"`
	// An annotation of the Service overrides DefaultReachMode.
	DefaultReachMode model.ReachMode `json:"Reach"`
	// ReconnectTimeout is a short connect timeout, after which the proxy opens a new connection. That helps if a NodePort has sent the first
	// connection to a dead pod. The timeout is used only where the daemon probes an upstream to choose between pod IPs and NodePorts.
	ReconnectTimeout time.Duration `json:"Reconnect"`
	// ProfileName returns the name of the location in nginx.conf that implements a profile, which is a set of proxy settings. If nginx rejects
	// a location, that name identifies the faulty profile.
	ProfileName func(model.Profile) string `json:"ProfileName"`
}

func (o Options) DenyList() *reach.DenyList {
	return reach.NewDenyList(reach.Config{
		AllowLoopback: o.AllowLoopback, Deny: o.Deny, Allow: o.Allow, OwnAddresses: o.OwnAddresses, APIServers: o.APIServers,
		VIPs: o.VIPs, OtherEdgeHosts: slices.Concat(o.EdgeAddresses, o.PublicAddresses),
		GatewayPorts: o.GatewayPorts, ControlPlane: o.ControlPlane,
	})
}

func (o *Options) IsExclusive(a netip.Addr) bool { return len(o.ExclusiveAddresses[a]) > 0 }

func (o *Options) RedirectStatusOrDefault() int {
	return cmp.Or(o.RedirectStatus, defaultRedirectStatus)
}

// Defaults are the configured settings for upstreams and routes whose objects do not override them. The zero value gives the defaults
// of ingress-nginx, and the model's own defaults for ejection and retry budgets.
type Defaults struct {
	// Algorithm is "" for Adaptive. ConsistentHash cannot be the default.
	Algorithm   model.Algorithm   `json:"Algorithm"`
	Ejection    model.Ejection    `json:"Ejection"`
	RetryBudget model.RetryBudget `json:"Budget"`
	// ServiceUpstream sends requests to the addresses of Services instead of their endpoints.
	ServiceUpstream bool `json:"ServiceUpstream"`
	// IngressNginxHashing makes consistent hashing and sticky cookies pick the same endpoints as ingress-nginx does.
	IngressNginxHashing bool `json:"SameEndpoints,omitzero"`
	// Timeouts that are zero default to 5 s for connecting, and 60 s for sending and reading.
	Timeouts model.Timeouts `json:"Timeouts"`
	// Retry.Tries defaults to 3. Retry.NonIdempotent is always copied from Settings.DefaultProfile.RetryNonIdempotent.
	Retry model.Retry `json:"Retry"`
	// ExplicitReadTimeout is true if the administrator has explicitly set Timeouts.Read to its default of 60 s. The difference matters for
	// Gateway API routes: if the timeout is left unset, their streamed responses may be idle for an hour.
	ExplicitReadTimeout bool `json:"ExplicitReadTimeout,omitzero"`
	// ExplicitBuffering is true if the administrator has asked for request buffering on all Ingresses. A body that does not fit on the
	// disk is then refused instead of streamed.
	ExplicitBuffering bool `json:"ExplicitBuffering,omitzero"`
}

func (d Defaults) withFallbacks(p model.Profile) Defaults {
	if d.Timeouts.Connect <= 0 {
		d.Timeouts.Connect = connectTimeout
	}
	if d.Timeouts.Send <= 0 {
		d.Timeouts.Send = transferTimeout
	}
	if d.Timeouts.Read <= 0 {
		d.Timeouts.Read = transferTimeout
	}
	if d.Retry.Tries <= 0 {
		d.Retry.Tries = triesPerRequest
	}
	d.Retry.NonIdempotent = p.RetryNonIdempotent
	if d.Algorithm == "" {
		d.Algorithm = model.Adaptive
	}
	return d
}

// These are the defaults of ingress-nginx for proxy-connect-timeout, proxy-send-timeout, proxy-read-timeout and proxy-next-upstream-tries.
const (
	connectTimeout  = 5 * time.Second
	transferTimeout = 60 * time.Second
	triesPerRequest = 3
)

// OnHosts has the addresses for LoadBalancer Services that use the hosts' own addresses. The zero value turns that off.
type OnHosts struct {
	// Published are the addresses of all hosts, as clients see them.
	Published []netip.Addr `json:"Published"`
	// Local are the addresses at which their packets arrive on this host. With 1:1 NAT, they are not among Published.
	Local []netip.Addr `json:"Local"`
}

// HostPort is a port that the edge hosts need on their own addresses.
type HostPort struct {
	Port uint16 `json:"Port"`
	// Setting is the configuration key that sets the port.
	Setting string `json:"Setting"`
	// OnVIPs is set if the port is also reserved on the VIPs.
	OnVIPs bool `json:"OnVIPs,omitempty"`
}

// defaultRedirectStatus is the default status of ingress-nginx (http-redirect-code).
const defaultRedirectStatus = 308
