// Package routing converts the configuration (headgate.yaml) into the options from which gateway/compose builds the routing model.
// The daemon, `headgate lint` and `headgate migrate` all use it, so they treat an object in the same way. It needs no edge host.
package routing

import (
	"net/netip"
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
)

// BuildOptions returns the options for building the routing model from Kubernetes objects.
// The options lack the addresses that backends must not use, such as those of this host and of the API server. Those addresses change at
// run time, so the caller passes them to Builder.ForbidBackendAddresses.
func BuildOptions(c config.Config) compose.Options {
	acme := claim.ACME{On: c.ACME.Enabled(), Domains: c.ACME.Domains, Namespaces: c.ACME.Namespaces, Wildcards: c.ACME.Wildcards}
	whyNoCountryLookup := ""
	if c.GeoIPDatabase == "" {
		whyNoCountryLookup = "the edge host has no GeoIP database; have the administrator set geoipDatabase"
	}
	gatewayAPISource := gatewayapi.Source{
		ACME:             acme,
		ControllerNames:  c.ControllerNames,
		AnnotationPrefix: c.AnnotationsPrefix,
		Adopted:          adoptedGateways(c),
		IgnoreForeign:    c.IgnoreForeignAccessControl,
		Mappings:         foreignMappings(c),
	}
	return withStreamOptions(c, compose.Options{
		ACME:                  acme,
		Sources:               []claim.Source{ingressSource(c, acme), gatewayAPISource},
		Dashboard:             dashboard(c.Dashboard),
		AllowLoopback:         c.Upstreams.AllowLoopback,
		Deny:                  c.Upstreams.Deny,
		Allow:                 c.Upstreams.Allow,
		VIPs:                  c.VIP.WithoutControlPlane().IPs(),
		PublicAddresses:       publicAddresses(c),
		GatewayPorts:          gatewayPorts(c),
		Settings:              Settings(c),
		Listeners:             Listeners(c),
		DefaultMaxBodyBytes:   int64(c.MaxBodySize),
		HTTPRouteMaxBodyBytes: int64(c.HTTPRouteMaxBodySize),
		Defaults:              upstreamDefaults(c),
		DefaultReachMode:      c.Reach.Mode,
		ReconnectTimeout:      time.Duration(c.Reach.ConnectTimeout),
		ProfileName:           nginxconf.ProfileName,

		AllowedResponseHeaders: c.AllowedResponseHeaders,
		RedirectStatus:         c.HTTP.RedirectCode,
		RequireReferenceGrants: c.Upstreams.RequireReferenceGrants,
		SharedConfigMaps:       parseObjectKeys(c.SharedConfigMaps...),
		Policies:               namespacePolicies(c),
		MigrationMappings:      foreignMappings(c),
		ExclusiveAddresses:     exclusiveAddresses(c),
		ClassPolicies:          classPolicies(c),
		OwnNamespace:           c.Status.LeaseNamespace,
		ErrorBackend:           parseObjectKeys(c.ErrorBackend)[0],
		WhyNoCountryLookup:     whyNoCountryLookup,
	})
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
		RedirectPort:          uint16(c.Publish.HTTPSPort), // The config package has checked that the port fits.
		HTTPPort:              uint16(c.Publish.HTTPPort),
		NoTLSRedirectPrefixes: c.NoTLSRedirectLocations,
		GuardLoosePaths:       c.GuardLoosePaths,
		GuardSameService:      !c.GuardLoosePaths && !c.IsExplicitDefault(config.GuardLoosePathsKey),
		HealthPath:            len(c.Publish.Hosts) > 0,
		RequestMetrics:        c.Metrics.CountsRequests(),
		Tracing:               c.Tracing.Sampling(),
		ACME:                  c.ACME.Enabled(),
		ACMEByTLS:             c.ACME.Enabled() && c.ACME.Challenge == config.TLSALPN01,
		StrictAnswers:         needsStrictAnswers(c),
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

// A proxy that sends forwarded headers may reuse a connection for other clients. One that sends only a PROXY header cannot.
func needsStrictAnswers(c config.Config) bool {
	isBehindProxy := (c.UseForwardedHeaders || c.Headers.RealIP) && len(c.TrustedProxies) > 0
	return c.Upstreams.StrictAnswers || (isBehindProxy && !c.IsExplicitDefault(config.StrictAnswersKey))
}

// The config package has already validated u.
func retryProfile(u config.Upstreams) model.Profile {
	retryOn, nonIdempotent, err := annotations.ParseNextUpstream(u.NextUpstream)
	if err != nil || retryOn == model.RetryError|model.RetryTimeout {
		retryOn = 0 // zero means the default: retry on errors and timeouts
	}
	return model.Profile{RetryOn: retryOn, RetryNonIdempotent: nonIdempotent}
}

// The retry budget and the ejection settings stay zero if they have their built-in values, which keeps the state that is pushed to nginx
// small.
func upstreamDefaults(c config.Config) compose.Defaults {
	upstreams := c.Upstreams
	result := compose.Defaults{
		IngressNginxHashing: c.Compat.IngressNginx.SameEndpoints,
		Algorithm:           model.Algorithm(upstreams.LoadBalance),
		ServiceUpstream:     upstreams.ServiceUpstream,
		Timeouts: model.Timeouts{
			Connect: time.Duration(upstreams.ConnectTimeout), Send: time.Duration(upstreams.SendTimeout), Read: time.Duration(upstreams.ReadTimeout),
		},
		Retry: model.Retry{Tries: upstreams.NextUpstreamTries, Total: time.Duration(upstreams.NextUpstreamTimeout)},

		// Two settings have a stricter meaning if the administrator has written them into the configuration, even with their default value:
		//   - An explicit read timeout also applies to streamed responses of Gateway API routes, which otherwise get more time.
		//   - With explicit request buffering, an Ingress rejects a body that does not fit on the disk, instead of streaming it.
		ExplicitReadTimeout: c.IsExplicitDefault(config.ReadTimeoutKey),
		ExplicitBuffering:   c.IsExplicitDefault(config.RequestBufferingKey),
	}
	if upstreams.NextUpstreamTries == 0 { // As in nginx, 0 means no limit.
		result.Retry.Tries = annotations.UnlimitedTries
	}
	builtIn := config.Default().Upstreams
	budget, err := annotations.ParseRetryBudget(upstreams.RetryBudget)
	if err == nil && upstreams.RetryBudget != builtIn.RetryBudget {
		result.RetryBudget = budget
	}
	if !upstreams.Eject {
		result.Ejection.Off = true
		return result
	}
	if upstreams.EjectFailures != builtIn.EjectFailures {
		result.Ejection.Failures = uint16(upstreams.EjectFailures) // The config package allows only 1 to 1000.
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

// An empty string becomes the zero key.
func parseObjectKeys(names ...string) []snapshot.Key {
	var keys []snapshot.Key
	for _, text := range names {
		namespace, name, _ := strings.Cut(text, "/")
		keys = append(keys, snapshot.Key{Namespace: namespace, Name: name})
	}
	return keys
}

func publicAddresses(c config.Config) []netip.Addr {
	var all []netip.Addr
	for _, text := range slices.Concat(c.Publish.All(), classAddresses(c), c.Gossip.Peers) {
		if addrPort, err := netip.ParseAddrPort(text); err == nil {
			all = append(all, addrPort.Addr())
		} else if address, err := netip.ParseAddr(text); err == nil {
			all = append(all, address)
		}
	}
	return all
}

// All edge hosts have the same listeners.
func gatewayPorts(c config.Config) []uint16 {
	settings := Settings(c)
	ports := []uint16{settings.RedirectPort}
	if settings.HTTPPort != 0 {
		ports = append(ports, settings.HTTPPort)
	}
	for _, l := range Listeners(c) {
		ports = append(ports, l.Address.Port())
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}
