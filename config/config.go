// Package config loads headgate.yaml, the HEADGATE_… environment variables and the flags into one validated Config. Each error names
// the position, the key and a correction. The package declares every key and its range, and never contacts the network, the cluster or
// the proxy.
//
// The library viper is only used to merge the three sources. Two of its limitations affect the design:
//   - It converts map keys to lower case. User-defined names therefore appear in lists of objects, never as map keys.
//   - It ignores the environment variable of a key without a default, unless ExperimentalBindStruct is set.
package config

import (
	"net/netip"
	"slices"
)

// DefaultFile is read when --config names no other file.
const DefaultFile = "/etc/headgate/headgate.yaml"

// EnvPrefix is the prefix of all environment variables that set a key.
const EnvPrefix = "HEADGATE"

// Config is the complete, validated configuration of one edge host, which is a machine that runs headgate. Each field declares a key or
// a section of headgate.yaml.
//
// The field comments are published as the configuration reference, so they use Markdown and the YAML names of keys. Where they say that a
// route is "closed", it fails closed and rejects all requests. [Key] describes the tags.
type Config struct {
	// Kubeconfig file of the cluster to read. headgate watches its folder, so a renewed file is used without a restart. One of kubeconfig,
	// manifests and standalone is required.
	Kubeconfig string `mapstructure:"kubeconfig" values:"path of a file" example:"/etc/headgate/kubeconfig" change:"restart" show:"plain" perHost:"true" path:"input"`

	// Folders of Kubernetes objects in YAML or JSON, which headgate watches for changes. A relative path starts at the working directory.
	Manifests []string `mapstructure:"manifests" values:"list of folders" example:"[/etc/headgate/manifests]" change:"restart" show:"plain" perHost:"true" path:"input"`

	// Namespaces that headgate reads from the cluster in kubeconfig. If empty, it reads all namespaces.
	Namespaces []string `mapstructure:"namespaces" values:"list of namespaces" example:"[shop, blog]" change:"restart" show:"plain"`

	// [Several clusters](../operations/several-clusters.md) behind this gateway, up to eight. The primary cluster has the routes, and the
	// others add endpoints.
	Clusters []Cluster `mapstructure:"clusters" values:"list of {name, kubeconfig, home, weight, standby, namespaces}" show:"plain" perHost:"true"`

	// Client IPs that may select one of the clusters with the request header Headgate-Cluster, for example to test it at weight 0.
	ClusterTestNetworks []netip.Prefix `mapstructure:"clusterTestNetworks" values:"list of CIDRs" example:"[10.0.5.0/24]" show:"plain"`

	// Read neither a cluster nor a folder: serve only the manifests that headgate apply or the API stores on this host.
	Standalone bool `mapstructure:"standalone" change:"restart"`

	// Allow headgate apply, delete and rollback, and the matching API calls. If false, headgate still serves the manifests that it has
	// already stored.
	AllowApply bool `mapstructure:"allowApply" default:"true"`

	// Value of the annotation kubernetes.io/ingress.class that selects an Ingress without spec.ingressClassName.
	// An Ingress with this name in spec.ingressClassName is also served while no IngressClass has the name.
	IngressClass string `mapstructure:"ingressClass" default:"headgate" values:"name" show:"plain"`

	// An Ingress is served if its IngressClass has one of these values in spec.controller, and a Gateway if its GatewayClass has one in
	// spec.controllerName.
	ControllerNames []string `mapstructure:"controllerNames" default:"headgate.io/ingress" values:"list of domain/path" show:"plain"`

	// [Ingress classes](../operations/ingress-classes.md) that are served by name, whichever controller their IngressClass names. A class
	// can have its own addresses, policies, default certificate and ConfigMaps.
	IngressClasses []IngressClass `mapstructure:"ingressClasses" values:"list of {name, addresses, policies, …}" example:"[{name: internal, addresses: [10.0.0.10]}]" change:"restart" show:"plain"`

	// Also serve the Ingresses of ingress-nginx, which have the controller k8s.io/ingress-nginx or the class annotation "nginx".
	TakeOverIngressNginx bool `mapstructure:"takeOverIngressNginx"`

	// Also serve Ingresses that name no class. Without this, a default IngressClass of headgate only covers Ingresses that are created
	// after it.
	WatchIngressWithoutClass bool `mapstructure:"watchIngressWithoutClass"`

	// [Gateways of another controller](../migration/from-other-gateways.md#serve-the-objects-of-another-controller) that are served by
	// name, on the given addresses. With shadow, headgate writes nothing about a Gateway and its routes to the cluster. With exclusive,
	// the addresses serve no Ingress and no other Gateway.
	Gateways []Gateway `mapstructure:"gateways" values:"list of {name, addresses, exclusive, shadow}" show:"plain"`

	// After a migration in place, routes [fail closed](../migration/from-other-gateways.md#later-edits) if somebody changes access rules
	// of the old gateway that headgate cannot follow. Turn it off before you uninstall the old gateway.
	FollowOldGateway bool `mapstructure:"followOldGateway"`

	// Prefix of the annotations that are read.
	AnnotationsPrefix string `mapstructure:"annotationsPrefix" default:"nginx.ingress.kubernetes.io" values:"DNS name" show:"plain"`

	// Serve paths although [annotations or policies of other products](other-products.md) restrict access to them. Everybody can then
	// reach those paths.
	IgnoreForeignAccessControl bool `mapstructure:"ignoreForeignAccessControl"`

	Compat Compat `mapstructure:"compat"`

	Listeners Listeners `mapstructure:"listeners"`
	Proxy     Proxy     `mapstructure:"proxy" perHost:"true"`

	// Networks whose X-Forwarded-* headers are trusted if useForwardedHeaders is on, and whose PROXY headers are trusted with
	// listeners.proxyProtocol. An empty list trusts nobody.
	TrustedProxies []netip.Prefix `mapstructure:"trustedProxies" values:"list of CIDRs" example:"[10.0.0.0/8]" show:"plain"`

	// Trust the X-Forwarded-* headers of trustedProxies.
	UseForwardedHeaders bool `mapstructure:"useForwardedHeaders"`

	// Response headers that the annotation custom-headers may set. If it sets any other header, the affected paths return 503.
	AllowedResponseHeaders []string `mapstructure:"allowedResponseHeaders" values:"list of header names" example:"[X-Frame-Options, Content-Security-Policy]" show:"plain"`

	// ConfigMaps that annotations in any namespace may reference. Other ConfigMaps can be referenced only from their own namespace.
	SharedConfigMaps []string `mapstructure:"sharedConfigMaps" values:"list of namespace/name" example:"[edge/security-headers]" show:"plain"`

	// Service that serves the pages of custom-http-errors for Ingresses without default-backend. Its namespace must be watched.
	ErrorBackend string `mapstructure:"errorBackend" values:"namespace/name" example:"edge/error-pages" show:"plain"`

	// Redirect http to https (308) for hosts with TLS. An annotation can change it for an Ingress.
	SSLRedirect bool `mapstructure:"sslRedirect" default:"true"`

	// Paths that are never redirected to https.
	NoTLSRedirectLocations []string `mapstructure:"noTLSRedirectLocations" default:"/.well-known/acme-challenge" values:"list of path prefixes" show:"plain"`

	// Return 400 for a request that could bypass access control through letter case or a trailing slash, such as /ADMIN when /admin is
	// protected. Without this key, that applies only if both paths lead to the same Service. true also covers the other Services of a
	// namespace, a missing slash, all snippets, rate limits and ModSecurity. Writing false turns the guard off.
	GuardLoosePaths bool `mapstructure:"guardLoosePaths"`

	HSTS        HSTS        `mapstructure:"hsts"`
	ModSecurity ModSecurity `mapstructure:"modsecurity"`

	// GeoIP database in MMDB format, for EdgePolicies that name countries. headgate reloads the file when it is replaced. If empty, the
	// routes of such a policy fail closed.
	GeoIPDatabase string `mapstructure:"geoipDatabase" values:"absolute path" example:"/var/lib/GeoIP/GeoLite2-Country.mmdb" change:"restart" perHost:"true" path:"input"`

	// TLS Secret for hostnames that have no certificate of their own. If empty, headgate generates a self-signed certificate once and
	// keeps it in stateDir.
	DefaultCertificate string `mapstructure:"defaultCertificate" values:"namespace/name" example:"headgate-system/default-tls" change:"restart" show:"plain"`

	// Maximum size of a request body; 0 means no limit. A larger request gets 413. An Ingress can override the limit with an annotation.
	MaxBodySize Size `mapstructure:"maxBodySize" default:"1MiB" range:"0–1024GiB"`

	// Largest request body for HTTPRoutes, to which maxBodySize does not apply; 0 means no limit.
	HTTPRouteMaxBodySize Size `mapstructure:"httpRouteMaxBodySize" range:"0–1024GiB"`

	// Longest pause between two reads of a request body (408 after it). If the body is passed on as it arrives (gRPC,
	// proxy-request-buffering: off), the limit is at least a minute, and at least proxy-read-timeout and proxy-send-timeout.
	ClientBodyTimeout Duration `mapstructure:"clientBodyTimeout" default:"60s" values:"1s–1h, whole seconds"`

	HTTP              HTTP            `mapstructure:"http"`
	Headers           Headers         `mapstructure:"headers"`
	TLS               TLS             `mapstructure:"tls"`
	Gzip              Gzip            `mapstructure:"gzip"`
	Brotli            Brotli          `mapstructure:"brotli"`
	Block             Block           `mapstructure:"block"`
	UpstreamKeepAlive KeepAlive       `mapstructure:"upstreamKeepAlive"`
	IngressDefaults   IngressDefaults `mapstructure:"ingressDefaults"`

	// EdgePolicies that apply to all Ingresses and routes in selected namespaces. `use` names the policy as namespace/name; the policy
	// needs no shareWith. `namespaces` accepts patterns such as `team-*`, and defaults to all namespaces. While a policy is missing, its
	// routes fail closed. With `targets` or `replaces`, an entry [attaches a policy to unchanged
	// objects](../migration/from-other-gateways.md#attach-a-policy-without-editing-the-route) instead.
	Policies []DefaultPolicy `mapstructure:"policies" values:"list of {use, namespaces, targets, replaces}" example:"[{use: platform/base, namespaces: [team-*]}]" show:"plain"`

	GlobalAuth GlobalAuth `mapstructure:"globalAuth"`

	// Path prefixes that are exempt from authentication (auth-url, auth-type, globalAuth). They are compared with the path of the Ingress
	// rule, not with the request path.
	NoAuthLocations []string `mapstructure:"noAuthLocations" default:"/.well-known/acme-challenge" values:"list of path prefixes" show:"plain"`

	// Status for requests over limit-rps or limit-rpm.
	LimitReqStatusCode int `mapstructure:"limitReqStatusCode" default:"503" range:"400–599"`

	// Status for requests over limit-connections.
	LimitConnStatusCode int `mapstructure:"limitConnStatusCode" default:"503" range:"400–599"`

	// Whether each host counts limit-rps and limit-rpm for itself, or all hosts of the group count together. The limits of a policy have
	// a scope of their own.
	LimitScope LimitScope `mapstructure:"limitScope" default:"host" enum:"host, group" show:"plain"`

	// Whether headgate translates or ignores configuration-snippet, server-snippet and modsecurity-snippet. If an ignored snippet
	// restricts access, its paths fail closed with 503.
	Snippets SnippetMode `mapstructure:"snippets" default:"translate" enum:"translate, ignore" show:"plain"`

	GlobalSnippets GlobalSnippets `mapstructure:"globalSnippets"`

	Publish      Publish      `mapstructure:"publish"`
	Upstreams    Upstreams    `mapstructure:"upstreams"`
	Reach        Reach        `mapstructure:"reach" perHost:"true"`
	Status       Status       `mapstructure:"status"`
	DNS          DNS          `mapstructure:"dns" perHost:"true"`
	HealthChecks HealthChecks `mapstructure:"healthChecks" perHost:"true"`
	LossGuard    LossGuard    `mapstructure:"lossGuard"`
	Metrics      Metrics      `mapstructure:"metrics"`
	AccessLog    AccessLog    `mapstructure:"accessLog"`
	Tracing      Tracing      `mapstructure:"tracing"`

	LoadBalancer LoadBalancer `mapstructure:"loadBalancer"`

	// Ports that other programs on the edge host use, such as 22 for SSH. A tcp-services or udp-services entry for such a port is served
	// only on the VIPs, so that the host stays reachable. A Gateway cannot have an HTTP, HTTPS or TLS listener on it. headgate's own ports
	// are always reserved.
	ReservedPorts []int `mapstructure:"reservedPorts" default:"22" values:"list of ports" example:"[22, 9100]" show:"plain"`

	Dashboard Dashboard `mapstructure:"dashboard"`
	ACME      ACME      `mapstructure:"acme"`
	Webhook   Webhook   `mapstructure:"webhook"`

	Gossip Gossip `mapstructure:"gossip" perHost:"true"`
	VIP    VIP    `mapstructure:"vip"`
	BGP    BGP    `mapstructure:"bgp" perHost:"true"`

	// Folder of Lua plugins, with one file NAME.lua per plugin. Changes to the files take effect immediately. The folder does not have to
	// exist.
	PluginDir string `mapstructure:"pluginDir" default:"/etc/headgate/plugins" values:"absolute path" change:"restart" show:"plain" perHost:"true" path:"input"`

	// Folder for files that must survive a reboot: the state log, the default certificate, and the first-seen time and last good version
	// of each manifest.
	StateDir string `mapstructure:"stateDir" default:"/var/lib/headgate" values:"absolute path" change:"restart" show:"plain" perHost:"true" path:"managed"`

	// Folder for sockets, nginx.conf, the pid file and temporary files.
	RuntimeDir string `mapstructure:"runtimeDir" default:"/run/headgate" values:"absolute path, at most 80 bytes" change:"restart" show:"plain" perHost:"true" path:"managed"`

	Log       Log       `mapstructure:"log" perHost:"true"`
	Reconcile Reconcile `mapstructure:"reconcile" perHost:"true"`

	// Written lists the keys that the administrator has set, even to their defaults. Load only fills it if an ingress-nginx ConfigMap is
	// in use, which must not override these keys.
	Written []string `mapstructure:"-"`

	// ExplicitDefaults lists the keys that were explicitly set to their default value. It only covers the few keys for which this has a
	// different effect than leaving them out. See explicit.go.
	ExplicitDefaults []string `mapstructure:"-"`

	// MembersLackKey is set if Load has found gossip.members, but neither a VIP nor gossip.keyFile. The host then runs alone.
	MembersLackKey bool `mapstructure:"-" json:"-" yaml:"-"`

	// OfClass maps the name of each Ingress class that has its own ConfigMap to the resulting configuration. Only the keys that may
	// differ per class (PerClass) are used from it. It is filled when the ConfigMaps are read, not by Load.
	OfClass map[string]*Config `mapstructure:"-" json:"-" yaml:"-"`
}

// LimitScope selects whether the rate limits set by annotations are counted per host or across all edge hosts.
type LimitScope string

// The values of limitScope.
const (
	HostScope  LimitScope = "host"
	GroupScope LimitScope = "group"
)

// ModSecurity configures the web application firewall for the paths that enable it by annotation.
type ModSecurity struct {
	// Block the requests that ModSecurity flags on paths with enable-modsecurity. If false, they are only logged. If true, it implies
	// modsecurity.required.
	Block bool `mapstructure:"block"`

	// Answer 503 on paths with enable-modsecurity if the module or its rules are not installed, instead of serving them uninspected.
	Required bool `mapstructure:"required"`
}

// HSTS configures the Strict-Transport-Security header (RFC 6797).
type HSTS struct {
	// Send Strict-Transport-Security in the https responses of hostnames that have TLS configured or a valid defaultCertificate.
	Enabled bool `mapstructure:"enabled" default:"true"`

	// max-age of the header.
	MaxAge Duration `mapstructure:"maxAge" default:"31536000s" values:"0s–315360000s, whole seconds"`

	// Add includeSubDomains to the header.
	IncludeSubdomains bool `mapstructure:"includeSubdomains" default:"true"`

	// Add preload to the header.
	Preload bool `mapstructure:"preload"`
}

// Status configures the writing of object status and Events to the cluster. The edge hosts elect one writer through a Kubernetes Lease.
type Status struct {
	// Write object status and Events to the cluster. The edge hosts use a Lease to elect one host that writes them.
	Enabled bool `mapstructure:"enabled" default:"true" change:"restart"`

	// Namespace of the Lease that elects the host that writes status. Gateways in this namespace also have a privilege: on a hostname
	// whose [paths they delegate to teams](../applications/policies.md#delegate-paths-to-teams), they take precedence over older Ingresses.
	LeaseNamespace string `mapstructure:"leaseNamespace" default:"headgate-system" values:"namespace" change:"restart" show:"plain"`

	// Name of the Lease that elects the host that writes status.
	LeaseName string `mapstructure:"leaseName" default:"edge-status" values:"name" change:"restart" show:"plain"`
}

// LossGuard protects against a faulty source of Kubernetes objects. If many objects disappear at once while the connection is unstable,
// headgate distrusts the deletion and keeps serving the old objects for a while.
type LossGuard struct {
	// Percentage of routes, endpoints, Services or Secrets that must disappear to trigger the loss guard, while the connection to their
	// source (such as the API server) is unstable. headgate then keeps serving the missing objects, and headgate status reports it.
	Share int `mapstructure:"share" default:"50" range:"1–100"`

	// Minimum number of objects that must disappear to trigger the loss guard.
	Minimum int `mapstructure:"minimum" default:"10" range:"1–1000000"`

	// Period within which the objects must disappear to trigger the loss guard.
	Window Duration `mapstructure:"window" default:"5s" range:"100ms–10m"`

	// Maximum time for which headgate keeps serving the missing objects. The wait ends earlier if they return, if a complete read of the
	// source confirms their deletion, or if you run headgate accept. The limit is 10m because the cluster reuses pod IPs.
	Hold Duration `mapstructure:"hold" default:"600s" range:"1s–10m"`

	// Maximum age of the last successful reading of the source. An older state is still served, but headgate status reports that it is
	// too old. 0s: any age.
	MaxAge Duration `mapstructure:"maxAge" default:"86400s" values:"0s, or 1m–8760h"`
}

// Reconcile configures how a burst of changes is batched into one update of the proxy.
type Reconcile struct {
	// Changes within this time after the first one are applied together.
	Window Duration `mapstructure:"window" default:"20ms" range:"1ms–1s"`

	// Maximum time for which a change is delayed while further changes keep arriving.
	MaxDelay Duration `mapstructure:"maxDelay" default:"100ms" values:"window–10s"`
}

// Host describes limitations of the local machine, which affect the defaults and the validation. The zero value means no limitations.
type Host struct {
	// NoIPv6 is set if the kernel lacks IPv6. nginx then rejects a configuration with an IPv6 listener.
	NoIPv6 bool
}

func (h Host) defaults() Config {
	c := Default()
	if h.NoIPv6 {
		is6 := func(a netip.AddrPort) bool { return a.Addr().Is6() }
		c.Listeners.HTTP = slices.DeleteFunc(c.Listeners.HTTP, is6)
		c.Listeners.HTTPS = slices.DeleteFunc(c.Listeners.HTTPS, is6)
	}
	return c
}
