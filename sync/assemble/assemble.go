// Package assemble converts the configuration (headgate.yaml) into the inputs of the daemon's components: file paths, proxy settings,
// options for building the routing model, and the layout of nginx.conf. It also combines the components' reports into one status.
package assemble

import (
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"headgate/config"
	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/lossguard"
	"headgate/sync/source/manifests"
)

// Paths are the files of one daemon and its proxy (docs/reference/files.md).
// The first block is mostly the state that the daemon keeps across restarts. The second block has the files that nginx runs with.
type Paths struct {
	StateLog             string // the state that was pushed to nginx; contains private keys
	Applied              string // which nginx.conf was applied last
	Streams              string // the routing table of the stream process
	Quarantine           string // backend endpoints that are not used, because their IP addresses may belong to other pods by now
	LossGuardCounts      string // object counts, from which the loss guard detects a mass deletion
	LastGood             string // the last valid version of each object whose newest version is invalid
	IdentityProviderKeys string // last good keys of identity providers
	Gateways             string // folder with the most recently read Gateway API objects
	Countries            string // the IP-to-country table built from geoipDatabase; must be next to StateLog
	ACME                 string // folder of accounts and certificates
	ACMESocket           string // the proxy forwards TLS-ALPN-01 challenge connections to this socket
	Includes             string // the last working version of the administrator's custom nginx directives
	Served               string // which cluster the group of edge hosts serves, and a digest of the served state
	ExpectedFiles        string // names of the files that a new host still has to fetch from the other hosts
	APIServers           string // the cluster's API servers, as they were last listed
	Handover             string // addresses and keys carried over from the previous home cluster (the source of routes)
	HomeCopy             string // copy of the home cluster's objects, if there are several clusters
	WebhookKeys          string // copy of the Secret of the admission webhook

	Conf          string // nginx.conf
	PID           string
	Temp          string // nginx's folder for bodies that exceed its buffers; see PlaceBodies
	Bodies        string // folder on disk to which the symlinks in Temp point
	ErrorQueue    string // queue for nginx's error messages about requests, before they reach ErrorLog
	ProxyDir      string // 0750 folder of the proxy's sockets
	ControlSocket string
	ErrorLog      string // a file, or "stderr"
	Output        string // stdout and stderr of an nginx that the daemon starts itself
	Binary        string // contains the path of the nginx binary for which nginx.conf was written
	Lua           string // folder with one subfolder per version of the Lua code
	TLS           string // 0750 folder of the certificates and CAs for TLS to backends
}

// AcceptedFile is the path of a copy of the configuration file that the daemon accepted last. All of headgate's systemd units start
// from the copy if the original file is invalid.
func AcceptedFile(stateDir string) string { return filepath.Join(stateDir, "headgate.yaml") }

// PathsOf returns the paths of all files, which are below c.StateDir and c.RuntimeDir.
func PathsOf(c config.Config) Paths {
	runtimePath := func(name ...string) string { return filepath.Join(append([]string{c.RuntimeDir}, name...)...) }
	p := Paths{
		StateLog:             filepath.Join(c.StateDir, "state.log"),
		Applied:              filepath.Join(c.StateDir, "applied.json"),
		LastGood:             filepath.Join(c.StateDir, "last-good.json"),
		IdentityProviderKeys: filepath.Join(c.StateDir, "providers.json"),
		Gateways:             filepath.Join(c.StateDir, "gateway-api"),
		APIServers:           filepath.Join(c.StateDir, "api-servers.json"),
		Streams:              filepath.Join(c.StateDir, "streams.json"),
		Quarantine:           filepath.Join(c.StateDir, "quarantine.json"),
		LossGuardCounts:      filepath.Join(c.StateDir, "lossguard.json"),
		ACME:                 filepath.Join(c.StateDir, "acme"),
		ACMESocket:           runtimePath(nginxconf.ACMESocket),
		Includes:             filepath.Join(c.StateDir, "includes.json"),
		Served:               filepath.Join(c.StateDir, "served.json"),
		ExpectedFiles:        filepath.Join(c.StateDir, "expected-files.json"),
		Handover:             filepath.Join(c.StateDir, "clusters", "handover.json"),
		HomeCopy:             filepath.Join(c.StateDir, "clusters", "home.json"),
		WebhookKeys:          filepath.Join(c.StateDir, "webhook.json"),
		Countries:            filepath.Join(c.StateDir, "countries"),
		Bodies:               filepath.Join(c.StateDir, "bodies"),

		Conf:          runtimePath("nginx.conf"),
		PID:           runtimePath("nginx.pid"),
		Temp:          runtimePath("temp"),
		ProxyDir:      runtimePath("proxy"),
		ControlSocket: runtimePath("proxy", "control.sock"),
		ErrorQueue:    runtimePath("proxy", "errors.queue"),
		ErrorLog:      runtimePath("error.log"),
		Output:        runtimePath("nginx.out"),
		Lua:           runtimePath("lua"),
		TLS:           runtimePath("tls"),
		Binary:        runtimePath("nginx.binary"),
	}
	if c.Proxy.Mode == config.External { // systemd starts nginx, rather than the daemon
		p.ErrorLog = "stderr" // systemd sends stderr to the journal of the proxy's unit
		p.PID = runtimePath("proxy", "nginx.pid")
	}
	return p
}

// Settings returns the proxy's global settings.
func Settings(c config.Config) model.Settings {
	return model.Settings{
		WorkerProcesses:     c.Proxy.WorkerProcesses,
		WorkerConnections:   c.Proxy.WorkerConnections,
		StateMemoryBytes:    int64(c.Proxy.StateMemory),
		BodySpaceBytes:      int64(c.Proxy.BodySpace),
		CacheSpaceBytes:     int64(c.Proxy.CacheSpace),
		TrustedProxies:      c.TrustedProxies,
		UseForwardedHeaders: c.UseForwardedHeaders,
		HSTS: model.HSTS{
			Enabled: c.HSTS.Enabled, MaxAge: time.Duration(c.HSTS.MaxAge),
			IncludeSubdomains: c.HSTS.IncludeSubdomains, Preload: c.HSTS.Preload,
		},
		ClientBodyTimeout:     time.Duration(c.ClientBodyTimeout),
		RedirectPort:          uint16(c.Publish.HTTPSPort), // config keeps it within 1–65535
		HTTPPort:              uint16(c.Publish.HTTPPort),
		NoTLSRedirectPrefixes: c.NoTLSRedirectLocations,
		GuardLoosePaths:       c.GuardLoosePaths, // keeps "/Admin" from bypassing the checks of "/admin"
		RequestMetrics:        c.Metrics.CountsRequests(),
		Tracing:               c.Tracing.Sampling(),
		ACME:                  c.ACME.Enabled(),
		ACMEByTLS:             c.ACME.Enabled() && c.ACME.Challenge == config.TLSALPN01,
		StrictAnswers:         c.Upstreams.StrictAnswers, // rejects malformed responses from backends
		// Only routes in the dashboard's namespace may serve its hostname.
		ReservedHost:       dashboard(c.Dashboard).Host,
		ReservedFor:        dashboard(c.Dashboard).Service.Namespace,
		DefaultCertificate: model.CertificateID(c.DefaultCertificate),
		Classes:            classesWithAddresses(c),
		DefaultProfile:     defaultProfile(c),
		HTTP:               httpSettings(c),
		Rules:              globalRules(c),
	}
}

// retryProfile returns the default retry conditions as a profile, which is a set of proxy settings in nginx.conf.
// The config package has already validated u.
func retryProfile(u config.Upstreams) model.Profile {
	retryOn, nonIdempotent, err := annotations.ParseNextUpstream(u.NextUpstream)
	if err != nil || retryOn == model.RetryError|model.RetryTimeout {
		retryOn = 0 // zero means the default: retry on errors and timeouts
	}
	return model.Profile{RetryOn: retryOn, RetryNonIdempotent: nonIdempotent}
}

// upstreamDefaults returns the configured defaults for upstreams and routes. The retry budget and the ejection settings stay zero if
// they have their built-in values, which keeps the state that is pushed to nginx small.
func upstreamDefaults(c config.Config) compose.Defaults {
	upstreams := c.Upstreams
	result := compose.Defaults{
		SameEndpoints:   c.Compat.IngressNginx.SameEndpoints, // hash to the same endpoints as ingress-nginx
		Algorithm:       model.Algorithm(upstreams.LoadBalance),
		ServiceUpstream: upstreams.ServiceUpstream,
		Timeouts: model.Timeouts{
			Connect: time.Duration(upstreams.ConnectTimeout), Send: time.Duration(upstreams.SendTimeout), Read: time.Duration(upstreams.ReadTimeout),
		},
		Retry: model.Retry{Tries: upstreams.NextUpstreamTries, Total: time.Duration(upstreams.NextUpstreamTimeout)},

		// Two settings behave differently if the administrator has written the default value explicitly. An explicit read timeout also
		// applies to streamed responses of Gateway API routes.
		ExplicitReadTimeout: c.IsExplicitDefault(config.ReadTimeoutKey),
		// With explicit buffering, an Ingress rejects a request body that does not fit on the disk. Otherwise, it streams that body.
		ExplicitBuffering: c.IsExplicitDefault(config.RequestBufferingKey),
	}
	if upstreams.NextUpstreamTries == 0 {
		result.Retry.Tries = annotations.UnlimitedTries
	}
	builtIn := config.Default().Upstreams
	budget, err := annotations.ParseRetryBudget(upstreams.RetryBudget)
	if err == nil && upstreams.RetryBudget != builtIn.RetryBudget {
		result.Budget = budget
	}
	// Ejection takes an endpoint out of rotation for a while after repeated failures.
	if !upstreams.Eject {
		result.Ejection.Off = true
		return result
	}
	if upstreams.EjectFailures != builtIn.EjectFailures {
		result.Ejection.Failures = uint16(upstreams.EjectFailures) // config keeps it within 1–1000
	}
	if upstreams.EjectTime != builtIn.EjectTime || upstreams.EjectMaxTime != builtIn.EjectMaxTime {
		result.Ejection.Base = time.Duration(upstreams.EjectTime)
		result.Ejection.Max = time.Duration(upstreams.EjectMaxTime)
	}
	return result
}

// Listeners returns the configured HTTP and HTTPS listeners.
func Listeners(c config.Config) []model.Listener {
	var all []model.Listener
	for _, a := range c.Listeners.HTTP {
		all = append(all, model.Listener{Address: a, Scheme: model.HTTP, HTTP2: c.Listeners.H2C, ProxyProtocol: c.Listeners.ProxyProtocol})
	}
	for _, a := range c.Listeners.HTTPS {
		all = append(all, model.Listener{
			Address: a, Scheme: model.HTTPS, HTTP2: c.Listeners.HTTP2, HTTP3: c.Listeners.HTTP3, ProxyProtocol: c.Listeners.ProxyProtocol,
		})
	}
	return all
}

// EffectiveListeners returns a copy of the listeners, with HTTP/3 turned off if the installed nginx does not support it.
func EffectiveListeners(listeners []model.Listener, features nginxproc.Features) []model.Listener {
	served := slices.Clone(listeners)
	for i, l := range served {
		served[i].HTTP3 = l.HTTP3 && features.HTTP3
	}
	return served
}

// MissingFeatures lists the features that c enables but the installed nginx does not support.
func MissingFeatures(c config.Config, features nginxproc.Features) (missing []MissingFeature) {
	if c.Listeners.HTTP3 && !features.HTTP3 {
		missing = append(missing, MissingFeature{
			Key: "listeners.http3", Feature: "HTTP/3", Fallback: "HTTP/1.1 and HTTP/2", RequiredSoftware: nginxproc.NeededForHTTP3,
		})
	}
	if c.Brotli.Enabled && features.Brotli == "" {
		missing = append(missing, MissingFeature{
			Key: "brotli.enabled", Feature: "Brotli", Fallback: "responses without it", RequiredSoftware: nginxproc.NeededForBrotli,
		})
	}
	return missing
}

// MissingFeature describes a configuration key that is turned on although the installed nginx does not support its feature.
type MissingFeature struct {
	Key, Feature     string
	Fallback         string // the protocols or responses that clients get instead, such as "HTTP/1.1 and HTTP/2"
	RequiredSoftware string // the software that would provide the feature
}

// LossGuard returns the limits of the loss guard, which keeps serving objects for a while if many of them vanish at once.
func LossGuard(c config.Config) lossguard.Limits {
	g := c.LossGuard
	return lossguard.Limits{
		// If more than Share percent of the objects, and at least Minimum, vanish within Window, they are served for up to Hold.
		Share: g.Share, Minimum: g.Minimum, Window: time.Duration(g.Window), Hold: time.Duration(g.Hold),
		// These fields select the routes that headgate serves, because only those routes are counted.
		Controllers: c.ControllerNames, Gateways: adoptedGatewayKeys(c), Class: c.IngressClass,
	}
}

// SourceIdentity identifies the cluster or the manifest folders that provide the objects. The loss guard ignores object counts that it
// stored for a different source.
func SourceIdentity(c config.Config) string {
	if c.Kubeconfig != "" {
		return "cluster " + c.Kubeconfig + " " + strings.Join(c.Namespaces, ",")
	}
	return "manifests " + strings.Join(c.Manifests, ",")
}

// FolderSourceHealth converts the health of the manifest folders into the input of the loss guard.
func FolderSourceHealth(h manifests.Health) lossguard.SourceHealth {
	return lossguard.SourceHealth{Healthy: h.Healthy, LastFault: h.LastFault, FaultReason: h.FaultReason, Listed: h.Listed}
}

// ClusterSourceHealth converts the health of the cluster connection into the input of the loss guard.
func ClusterSourceHealth(h kubewatch.Health) lossguard.SourceHealth {
	// An error about the kubeconfig makes the source unhealthy, even while the existing connection works.
	hasKubeconfigError := h.Kubeconfig != ""
	return lossguard.SourceHealth{
		Healthy: h.Healthy && !hasKubeconfigError, IsRemote: true, LastFault: h.LastFault, FaultReason: h.FaultReason, Listed: h.Listed,
	}
}

// Secrets returns the Secrets that the daemon reads even outside the watched namespaces: the default certificates and the webhook's keys.
func Secrets(c config.Config) []snapshot.Key {
	var keys []snapshot.Key
	for _, text := range append(c.ClassCertificates(), c.DefaultCertificate, c.Webhook.WatchedSecret()) {
		if namespace, name, found := strings.Cut(text, "/"); found {
			keys = append(keys, snapshot.Key{Namespace: namespace, Name: name})
		}
	}
	return keys
}

// BuildOptions returns the options for building the routing model from Kubernetes objects.
// Upstreams must not point to this host or to the API server. Those addresses change at run time, so the caller passes them separately
// to Builder.RefuseAddresses.
func BuildOptions(c config.Config) compose.Options {
	acme := claim.ACME{On: c.ACME.Enabled(), Domains: c.ACME.Domains, Namespaces: c.ACME.Namespaces, Wildcards: c.ACME.Wildcards}
	whyNoCountryLookup := ""
	if c.GeoIPDatabase == "" {
		whyNoCountryLookup = "the edge host has no GeoIP database; have the administrator set geoipDatabase"
	}
	// withServices adds the options for TCP and UDP traffic, such as Services of type LoadBalancer.
	return withServices(c, compose.Options{
		ACME: acme,
		// Each source translates one API into routes. "Foreign" access control belongs to another controller, such as Traefik, and a mapping
		// replaces it with a headgate policy. An "adopted" Gateway has another controller's class, but headgate serves it.
		Sources: []claim.Source{ingressSource(c, acme), gatewayapi.Source{
			ACME: acme, ControllerNames: c.ControllerNames, AnnotationPrefix: c.AnnotationsPrefix, IgnoreForeign: c.IgnoreForeignAccessControl,
			Adopted: adoptedGateways(c), Mappings: foreignMappings(c),
		}},
		Dashboard:           dashboard(c.Dashboard),
		AllowLoopback:       c.Upstreams.AllowLoopback,
		Deny:                c.Upstreams.Deny,
		Allow:               c.Upstreams.Allow,
		VIPs:                vips(c.VIP.WithoutControlPlane()),
		PublicAddresses:     publicAddresses(c),
		GatewayPorts:        gatewayPorts(c),
		Settings:            Settings(c),
		Listeners:           Listeners(c),
		DefaultMaxBodyBytes: int64(c.MaxBodySize),
		RuleMaxBodyBytes:    int64(c.HTTPRouteMaxBodySize),
		Defaults:            upstreamDefaults(c),
		Reach:               c.Reach.Mode, // how this host reaches pods
		// a short connect timeout, after which the proxy tries a new connection
		Reconnect:   time.Duration(c.Reach.ConnectTimeout),
		ProfileName: nginxconf.ProfileName,

		AllowedResponseHeaders: c.AllowedResponseHeaders,
		RedirectStatus:         c.HTTP.RedirectCode,
		RequireReferenceGrants: c.Upstreams.RequireReferenceGrants,
		SharedConfigMaps:       objectKeys(c.SharedConfigMaps...),
		Policies:               topLevelPolicies(c),
		Mappings:               foreignMappings(c),
		ExclusiveAddresses:     exclusiveAddresses(c),
		ClassPolicies:          classPolicies(c),
		OwnNamespace:           c.Status.LeaseNamespace,
		ErrorBackend:           objectKeys(c.ErrorBackend)[0], // the default Service for error pages; the zero key if none is configured
		NoCountries:            whyNoCountryLookup,
	})
}

// objectKeys converts each "namespace/name" into a key. An empty string becomes the zero key.
func objectKeys(names ...string) []snapshot.Key {
	var keys []snapshot.Key
	for _, text := range names {
		namespace, name, _ := strings.Cut(text, "/")
		keys = append(keys, snapshot.Key{Namespace: namespace, Name: name})
	}
	return keys
}

// vips returns the virtual IP addresses that the edge hosts share.
func vips(v config.VIP) []netip.Addr {
	var all []netip.Addr
	for _, group := range v.All() {
		for _, a := range group.Addresses {
			if p, err := config.ParseVIP(a); err == nil { // the config package has already validated the address
				all = append(all, p.Addr())
			}
		}
	}
	return all
}

// publicAddresses returns the configured IP addresses at which clients or other hosts reach the edge hosts. It skips DNS names.
func publicAddresses(c config.Config) []netip.Addr {
	var all []netip.Addr
	for _, text := range slices.Concat(c.Publish.Addresses, classAddresses(c), c.Gossip.Peers) {
		// An entry may have a port, as in "192.0.2.1:7946".
		if addrPort, err := netip.ParseAddrPort(text); err == nil {
			all = append(all, addrPort.Addr())
		} else if address, err := netip.ParseAddr(text); err == nil {
			all = append(all, address)
		}
	}
	return all
}

// gatewayPorts returns the ports on which the edge hosts accept requests. All edge hosts have the same listeners.
func gatewayPorts(c config.Config) []uint16 {
	settings := Settings(c)
	ports := []uint16{settings.RedirectPort} // the public HTTPS port
	if settings.HTTPPort != 0 {
		ports = append(ports, settings.HTTPPort)
	}
	for _, l := range Listeners(c) {
		ports = append(ports, l.Address.Port())
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}
