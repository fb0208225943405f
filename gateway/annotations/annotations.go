// Package annotations reads the annotations of an Ingress, and our own ones of a Service, into typed values.
// Each annotation, or family of them, has a file of its own with parsers, limits, documentation and examples;
// All and OfService are the only lists. The names and meanings of All are those of ingress-nginx. No string
// leaves this package unparsed.
//
// It is pure: gateway/source/ingress and gateway/compose run it, the reference page is made from the lists.
package annotations

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// DefaultPrefix stands before "/" in the names of ingress-nginx's annotations.
const DefaultPrefix = "nginx.ingress.kubernetes.io"

// ServicePrefix stands before "/" in the names of the annotations of a Service. It is not configurable.
const ServicePrefix = "headgate.io"

// Policies names the policies of an Ingress, a route or a Gateway. This release has none, so gateway/foreign has it close them.
const Policies = ServicePrefix + "/policies"

// IngressClass is the annotation that names a class on Ingresses older than spec.ingressClassName. It has
// no configurable prefix.
const IngressClass = "kubernetes.io/ingress.class"

// Risk says how much harm the author of an annotation could do with it to others. The levels are those
// of ingress-nginx's annotations-risk-level.
type Risk string

// The risks, rising.
const (
	Low      Risk = "Low"
	Medium   Risk = "Medium"
	High     Risk = "High"
	Critical Risk = "Critical"
)

// Scope says what an annotation changes.
type Scope string

// The scopes: the paths of the annotated Ingress, the whole host, whoever its other paths belong to, or every
// request to the annotated Service.
const (
	Paths   Scope = "paths"
	Host    Scope = "host"
	Service Scope = "service"
)

// Annotation describes one annotation.
type Annotation struct {
	Name    string // without the prefix
	Doc     string // what it does, in sentences
	Values  string // what may be written: unit and range
	Default string // what holds without it
	Example string // a value that parses
	Risk    Risk
	Scope   Scope
	// guards is set where the annotation says who may come in: paths whose value is invalid are closed.
	guards bool
	// needs names the annotation that this one is a companion of. Without that one, or with an empty value, it is not read.
	needs string
	// asksAlone is set where the companion shows by itself that the paths are not for everybody: without the other, they are closed.
	asksAlone bool
	// lenient is set where ingress-nginx takes the default for a wrong value. So does headgate, with a warning.
	lenient bool
	// capped is set where ingress-nginx has no upper bound. A value above ours counts as that bound, with a warning.
	capped bool
	parse  func(value string, into *Values) error
	// clash reports that the value cannot go with those of the other annotations; it is asked when all could be
	// parsed. The annotation is then as invalid as one that does not parse. May be nil.
	clash func(*Values) error
	// idle says why the annotation does nothing beside the others, or gives "". May be nil.
	idle func(*Values) string
	// incomplete reports that the annotation is idle although it asks for a check. The paths are then closed. May be nil.
	incomplete func(*Values) bool
	// skipped returns List.Skipped of an annotation that is a List. May be nil.
	skipped func(*Values) string
}

// Parse reads value into its field of into. The error says what to write instead; into is then unchanged.
func (a Annotation) Parse(value string, into *Values) error { return a.parse(value, into) }

// All lists every annotation of an Ingress that headgate serves, sorted by name.
func All() []Annotation {
	all := []Annotation{
		affinity(),
		affinityMode(),
		allowlist(),
		authAlwaysSetCookie(),
		authCacheDuration(),
		authCacheKey(),
		authKeepalive(),
		authKeepaliveRequests(),
		authKeepaliveShareVars(),
		authKeepaliveTimeout(),
		authMethod(),
		authProxySetHeaders(),
		authRealm(),
		authRequestRedirect(),
		authResponseHeaders(),
		authSecret(),
		authSecretType(),
		authSignIn(),
		authSignInRedirectParam(),
		authSnippet(),
		authType(),
		authURL(),
		backendProtocol(),
		canary(), canaryByCookie(), canaryByHeader(), canaryByHeaderPattern(), canaryByHeaderValue(), canaryWeight(), canaryWeightTotal(),
		affinityCanaryBehavior(),
		authTLSErrorPage(), authTLSMatchCN(), authTLSPassCertificateToUpstream(), authTLSSecret(), authTLSVerifyClient(), authTLSVerifyDepth(),
		sslCiphers(), sslPreferServerCiphers(),
		mirrorHost(), mirrorRequestBody(), mirrorTarget(),
		enableModSecurity(), enableOWASPCoreRules(), modSecurityTransactionID(),
		enableOpenTelemetry(), openTelemetryOperationName(), openTelemetryTrustIncomingSpan(),
		clientBodyBufferSize(),
		denylist(),
		enableAccessLog(),
		enableGlobalAuth(),
		fastCGIIndex(),
		fastCGIParams(),
		forceSSLRedirect(),
		limitAllowlist(),
		limitBurstMultiplier(),
		limitConnections(),
		limitRate(),
		limitRateAfter(),
		limitRPM(),
		limitRPS(),
		limitWhitelist(),
		loadBalance(),
		preserveTrailingSlash(),
		proxyBodySize(),
		proxyBufferSize(),
		proxyBuffering(),
		proxyBuffersNumber(),
		proxyBusyBuffersSize(),
		proxyConnectTimeout(),
		proxyHTTPVersion(),
		proxyMaxTempFileSize(),
		proxyNextUpstream(),
		proxyNextUpstreamTimeout(),
		proxyNextUpstreamTries(),
		proxyReadTimeout(),
		proxyRequestBuffering(),
		proxySendTimeout(),
		proxySSLCiphers(),
		proxySSLName(),
		proxySSLProtocols(),
		proxySSLSecret(),
		proxySSLServerName(),
		proxySSLVerify(),
		proxySSLVerifyDepth(),
		rewriteTarget(),
		satisfy(),
		serviceUpstream(),
		sessionCookieChangeOnFailure(),
		sessionCookieConditionalSameSiteNone(),
		sessionCookieDomain(),
		sessionCookieExpires(),
		sessionCookieMaxAge(),
		sessionCookieName(),
		sessionCookiePath(),
		sessionCookieSameSite(),
		sessionCookieSecure(),
		sslPassthrough(),
		sslRedirect(),
		upstreamHashBy(),
		upstreamHashBySubset(),
		upstreamHashBySubsetSize(),
		upstreamVhost(),
		useRegex(),
		whitelist(),
	}
	all = slices.Concat(all, aliasFamily(), corsFamily(), errorPageFamily(), headerFamily(), obsoleteFamily(), redirectFamily(), snippetFamily())
	slices.SortFunc(all, func(a, b Annotation) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// OfService lists every annotation of a Service, sorted by name.
func OfService() []Annotation {
	all := []Annotation{
		eject(),
		ejectFailures(),
		ejectMaxTime(),
		ejectStatuses(),
		ejectTime(),
		healthCheck(),
		healthCheckFall(),
		healthCheckHost(),
		healthCheckInterval(),
		healthCheckPath(),
		healthCheckRise(),
		healthCheckStatus(),
		healthCheckTimeout(),
		serviceLoadBalance(),
		maxRequests(),
		maxRequestsPerPeer(),
		queue(),
		queueTimeout(),
		reach(),
		retryBudget(),
		slowStart(),
	}
	all = slices.Concat(all, streamFamily(), OfAddresses())
	slices.SortFunc(all, func(a, b Annotation) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// Values are the parsed annotations of one object. The zero value means that none is set.
type Values struct {
	// RewriteTarget is empty when it is not set.
	RewriteTarget claim.Rewrite
	UseRegex      bool
	// SSLRedirect is nil when it is not set: the configuration decides.
	SSLRedirect           *bool
	ForceSSLRedirect      bool
	PreserveTrailingSlash bool
	Redirects             Redirects
	Aliases               List
	FromToWWW             bool
	CORS                  CORS
	Headers               Headers
	ErrorPages            claim.ErrorPages
	claim.Settings
	Canary             Canary
	ClientCertificates claim.ClientCertificates
	Ciphers            model.Ciphers
	Passthrough        bool
	// Authentication and limits; each pointer is nil when nothing of it is set.
	Password                 *claim.PasswordAuth
	ExternalAuth             *ExternalAuth
	ClientLimits             *ClientLimits
	SatisfyAny, NoGlobalAuth bool
	Firewall                 model.Firewall
	Mirror                   claim.Mirror
	Tracing                  Tracing
	// SourceRanges are the client addresses that may come in, or may not.
	SourceRanges *SourceRanges
	Addresses    claim.AddressWish
}

func (v *Values) proxying() *claim.Proxying {
	if v.Proxying == nil {
		v.Proxying = &claim.Proxying{}
	}
	return v.Proxying
}

func (v *Values) balancing() *claim.Balancing {
	if v.Balancing == nil {
		v.Balancing = &claim.Balancing{}
	}
	return v.Balancing
}

func (v *Values) sourceRanges() *SourceRanges {
	var own SourceRanges
	if v.SourceRanges != nil {
		own = *v.SourceRanges // those of the defaults are shared
	}
	v.SourceRanges = &own
	return v.SourceRanges
}

func (v *Values) peerTLS() *claim.PeerTLS {
	if v.PeerTLS == nil {
		v.PeerTLS = &claim.PeerTLS{}
	}
	return v.PeerTLS
}

// Reader reads the annotations of one kind of object under one prefix.
type Reader struct {
	prefix  string // with "/"
	known   map[string]Annotation
	without string // what happens to an annotation that nobody knows
	// elsewhere are annotations of ours that belong on another object, with their prefix.
	elsewhere map[string]struct{}
	preset    preset
	// typed knows the names of ours that belong on an Ingress; nil for other objects.
	typed *Reader
}

// NewReader makes a Reader of All; "" means DefaultPrefix. It is safe for concurrent use.
func NewReader(prefix string) *Reader {
	if prefix == "" {
		prefix = DefaultPrefix
	}
	r := newReader(prefix, All())
	r.without = "the Ingress is served without it"
	r.typed = newTypedReader(r.without)
	for _, a := range OfService() {
		r.elsewhere[ServicePrefix+"/"+a.Name] = struct{}{}
	}
	return r
}

// NewServiceReader makes a Reader of OfService. It is safe for concurrent use.
func NewServiceReader() *Reader {
	r := newReader(ServicePrefix, OfService())
	r.without = "the Service is served without it"
	return r
}

func newReader(prefix string, list []Annotation) *Reader {
	r := &Reader{prefix: prefix + "/", known: map[string]Annotation{}, elsewhere: map[string]struct{}{}}
	for _, a := range list {
		r.known[a.Name] = a
	}
	return r
}

// Prefix is what the names begin with, "/" included.
func (r *Reader) Prefix() string { return r.prefix }

// Read reads the annotations under the prefix, and no others; of those that belong on another object it reports. Faults are
// sorted by name. Values that come with a fault of kind Invalid are those that could be read; they need not go together.
func (r *Reader) Read(in map[string]string) (Values, []Fault) {
	values := r.defaults()
	var faults []Fault
	readable := true
	for full, value := range in {
		if r.isTyped(full) || full == snapshot.IgnoreForeign || full == Policies && r.typed != nil {
			continue
		}
		name, ours := strings.CutPrefix(full, r.prefix)
		if a, ok := r.known[name]; !ok || !ours {
			if f, found := r.unknown(full, in); found {
				faults, readable = append(faults, f), readable && f.Kind != Invalid
			}
		} else if why := r.unread(a, in); why != "" && a.asksAlone && strings.TrimSpace(value) != "" {
			faults, readable = append(faults, Fault{Name: full, Kind: Invalid, Closes: true, Message: fmt.Sprintf(
				"annotation %s: %s is not set; add it, or remove this one to open the paths to everybody", full, a.needs)}), false
		} else if why != "" {
			faults = append(faults, Fault{Name: full, Kind: Idle, Message: fmt.Sprintf("annotation %s does nothing: %s", full, why)})
		} else if err := a.Parse(a.Trim(value), &values); err != nil {
			f := r.wrongValue(a, err, in, &values)
			faults, readable = append(faults, f), readable && f.Kind != Invalid
		} else if a.skipped != nil && a.skipped(&values) != "" {
			faults = append(faults, Fault{Name: full, Kind: Defaulted, Message: fmt.Sprintf("annotation %s: %s", full, a.skipped(&values))})
		}
	}
	if readable {
		faults = append(faults, r.compare(in, &values, faults)...)
	}
	slices.SortStableFunc(faults, func(a, b Fault) int { return strings.Compare(a.Name, b.Name) })
	return values, faults
}

// unread says why a companion of another annotation is not read, or returns "".
func (r *Reader) unread(a Annotation, in map[string]string) string {
	if a.needs == "" {
		return ""
	}
	if _, set := in[r.prefix+a.needs]; !set && r.preset.values[a.needs] == "" {
		if a.guards {
			return a.needs + " is not set, so this one keeps nobody out; add it"
		}
		return a.needs + " is not set; add it, or remove this one"
	}
	if in[r.prefix+a.Name] == "" {
		return "it is empty; write a value, or remove it"
	}
	return ""
}

// compare looks at each annotation beside the others, none of which is invalid. One that has a fault already is not called idle.
func (r *Reader) compare(in map[string]string, values *Values, found []Fault) []Fault {
	var faults []Fault
	for full := range in {
		a, ok := r.known[strings.TrimPrefix(full, r.prefix)]
		if !ok || !strings.HasPrefix(full, r.prefix) {
			continue
		}
		if a.incomplete != nil && a.incomplete(values) {
			faults = append(faults, Fault{Name: full, Kind: Invalid, Closes: true, Message: fmt.Sprintf(
				"annotation %s: %s, or remove this one to open the paths to everybody", full, a.idle(values))})
			continue
		}
		if a.clash != nil {
			if err := a.clash(values); err != nil {
				faults = append(faults, a.invalid(full, err))
				continue
			}
		}
		if a.idle != nil && !slices.ContainsFunc(found, func(f Fault) bool { return f.Name == full }) {
			if why := a.idle(values); why != "" {
				faults = append(faults, Fault{Name: full, Kind: Idle, Message: fmt.Sprintf("annotation %s does nothing: %s", full, why)})
			}
		}
	}
	return faults
}

// Guards returns a text that changes with every annotation that controls access, or "" if there is none. Lists of client
// addresses are left out: those of two versions can be intersected.
func (r *Reader) Guards(in map[string]string) string {
	var guards []string
	for full, value := range in {
		if name, ours := strings.CutPrefix(full, r.prefix); ours && r.known[name].guards && r.unread(r.known[name], in) == "" && !strings.HasSuffix(name, "-source-range") {
			guards = append(guards, name+strconv.Quote(value))
		}
	}
	slices.Sort(guards)
	return strings.Join(guards, "")
}
