// Package annotations parses the annotations of Ingresses, and headgate's annotations of Services, into typed values.
// On an Ingress, the names and meanings are the same as in ingress-nginx. No value leaves this package without being validated.
//
// Each annotation, or family of related annotations, has its own file with its parser, limits, documentation and example.
// The reference page of the manual is generated from these declarations. Annotations that configure a filter, such as CORS,
// are declared in gateway/filter instead.
//
// The package does no I/O. It is used by gateway/translate/ingress and gateway/compose.
package annotations

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// DefaultPrefix is the prefix of ingress-nginx's annotations, without the "/".
const DefaultPrefix = "nginx.ingress.kubernetes.io"

// ServicePrefix is the prefix of a Service's annotations, without the "/". It is not configurable.
const ServicePrefix = "headgate.io"

// IngressClass is the annotation that names a class on Ingresses older than spec.ingressClassName. It has
// no configurable prefix.
const IngressClass = "kubernetes.io/ingress.class"

// Risk rates how much harm an annotation's author could do to other tenants. The levels match ingress-nginx's annotations-risk-level.
type Risk string

// The risk levels, from lowest to highest.
const (
	Low      Risk = "Low"
	Medium   Risk = "Medium"
	High     Risk = "High"
	Critical Risk = "Critical"
)

// Scope says what an annotation changes.
type Scope string

// An annotation affects either the paths of its own Ingress, the whole host (including the paths of other Ingresses),
// or every request to the annotated Service.
const (
	Paths   Scope = "paths"
	Host    Scope = "host"
	Service Scope = "service"
)

// Annotation declares an annotation that is parsed directly into Values.
type Annotation = Of[Values]

// Of declares an annotation that is parsed into a value of type S.
type Of[S any] struct {
	Name    string // without the prefix
	Doc     string // what it does, in sentences
	Values  string // the allowed values, with unit and range
	Default string // the behaviour without the annotation
	Example string // a value that parses
	Risk    Risk
	Scope   Scope
	// Guards marks an annotation that restricts access. If its value is invalid, the paths fail closed and return 503.
	// For the annotations of a filter, it is derived from filter.Kind.Access.
	Guards bool
	// Needs names another annotation that this one depends on. This annotation is ignored if the other one is missing,
	// or if its own value is empty.
	Needs string
	// AsksAlone marks a dependent annotation whose presence shows that access is meant to be restricted.
	// If the annotation in Needs is missing, the paths fail closed.
	AsksAlone bool
	// Lenient means that an invalid value causes a warning, and the default is used. It is set where ingress-nginx also uses the default.
	Lenient bool
	// Capped means that a value above the maximum causes a warning, and the maximum is used. It is set where ingress-nginx has no maximum.
	Capped bool
	// Parse reads a value into its field. The error says what to write instead.
	Parse func(value string, into *S) error
	// Clash returns an error if the value conflicts with other annotations, which makes this annotation invalid.
	// It is only called if all annotations could be parsed. May be nil.
	Clash func(*S) error
	// Idle explains why the annotation has no effect given the other annotations, or returns "" if it has one. May be nil.
	Idle func(*S) string
	// Incomplete reports that the annotation asks for an access check, but has no effect. The paths then fail closed. May be nil.
	Incomplete func(*S) bool
	// Skipped returns the warning about ignored entries (List.Skipped), if the annotation's value is a List. May be nil.
	Skipped func(*S) string
}

// OfRouting lists the annotations of an Ingress that belong to no filter. gateway/filter/all adds the others.
func OfRouting() []Annotation {
	list := []Annotation{
		allowlist(),
		backendProtocol(),
		clientBodyBufferSize(),
		denylist(),
		enableAccessLog(),
		fastCGIIndex(),
		fastCGIParams(),
		forceSSLRedirect(),
		loadBalance(),
		preserveTrailingSlash(),
		proxyNextUpstream(),
		rewriteTarget(),
		serviceUpstream(),
		sessionCookieSameSite(),
		sslPassthrough(),
		sslRedirect(),
		upstreamVhost(),
		useRegex(),
		whitelist(),
	}
	return slices.Concat(list, aliasFamily(), obsoleteFamily(), redirectFamily(), cipherFamily(), nextUpstreamFamily(), hashFamily(), sessionCookieFamily(), timeoutFamily(),
		proxySSLFamily(), bufferFamily(), affinityFamily())
}

// OfService lists every annotation of a Service, sorted by name.
func OfService() []Annotation {
	all := []Annotation{
		healthCheck(),
		serviceLoadBalance(),
		reach(),
		clusters(),
		retryBudget(),
	}
	all = slices.Concat(all, ejectFamily(), healthCheckFamily(), limitFamily(), streamFamily(), OfAddresses())
	slices.SortFunc(all, func(a, b Annotation) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// Values are the parsed annotations of one object. The zero value means that none is set.
type Values struct {
	// RewriteTarget is empty when it is not set. RewriteURL is set instead for a URL with variables.
	RewriteTarget claim.Rewrite
	RewriteURL    model.Template
	UseRegex      bool
	// SSLRedirect is nil when it is not set: the configuration decides.
	SSLRedirect           *bool
	ForceSSLRedirect      bool
	PreserveTrailingSlash bool
	RelativeRedirects     bool
	RedirectWithPort      bool
	Aliases               List
	FromToWWW             bool
	claim.Settings
	Ciphers     model.Ciphers
	Passthrough bool
	// SourceRanges are the allow-list and deny-list of client IPs.
	SourceRanges *SourceRanges
	Addresses    claim.AddressWish
	// Families holds the parsed annotations of filters, keyed by their Go type. See Family.
	Families map[reflect.Type]any
}

// proxying returns v.Proxying for modification, and allocates it if necessary. The next methods do the same for other fields.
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
		own = *v.SourceRanges // copy, because all objects share the default lists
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
	without string // the end of the message about an unknown annotation
	// elsewhere holds the full names of headgate's annotations that belong on another kind of object.
	elsewhere map[string]struct{}
	preset    preset
	// typed knows headgate's own Ingress annotations, which have a different prefix. It is nil for other kinds of objects.
	typed *Reader
}

// NewReader makes a Reader of the annotations of an Ingress; "" means DefaultPrefix. It is safe for concurrent use.
func NewReader(prefix string, list []Annotation) *Reader {
	r := newReader(cmp.Or(prefix, DefaultPrefix), list)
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

// Prefix returns the prefix of the annotations' names, including the "/".
func (r *Reader) Prefix() string { return r.prefix }

// Knows reports whether there is an annotation of that name, which is written without its prefix.
func (r *Reader) Knows(name string) bool { return r.known[name].Name != "" }

// Read parses an object's annotations that have the reader's prefix. It also reports annotations that belong on another kind
// of object. The faults are sorted by name. If any fault is Invalid, the values are incomplete and may contradict each other.
func (r *Reader) Read(in map[string]string) (Values, []Fault) {
	values := r.defaults()
	var faults []Fault
	readable := true
	for full, value := range in {
		// These annotations are parsed elsewhere.
		if r.isTyped(full) || full == snapshot.IgnoreForeign || full == claim.ACMEAnnotation && r.typed != nil || full == snapshot.PoliciesAnnotation && r.typed != nil {
			continue
		}
		name, ours := strings.CutPrefix(full, r.prefix)
		if a, ok := r.known[name]; !ok || !ours {
			if f, found := r.unknown(full, in); found {
				faults = append(faults, f)
				readable = readable && f.Kind != Invalid
			}
		} else if why := r.unread(a, in); why != "" && a.AsksAlone && strings.TrimSpace(value) != "" {
			faults, readable = append(faults, Fault{Name: full, Kind: Invalid, Closes: true, Message: fmt.Sprintf(
				"annotation %s: %s is not set; add it, or remove this one to open the paths to everybody", full, a.Needs)}), false
		} else if why != "" {
			faults = append(faults, Fault{Name: full, Kind: Idle, Message: fmt.Sprintf("annotation %s has no effect: %s", full, why)})
		} else if err := a.Parse(a.Trim(value), &values); err != nil {
			f := r.wrongValue(a, err, in, &values)
			faults = append(faults, f)
			readable = readable && f.Kind != Invalid
		} else if a.Skipped != nil && a.Skipped(&values) != "" {
			faults = append(faults, Fault{Name: full, Kind: Defaulted, Message: fmt.Sprintf("annotation %s: %s", full, a.Skipped(&values))})
		}
	}
	if readable {
		faults = append(faults, r.compare(in, &values, faults)...)
	}
	slices.SortStableFunc(faults, func(a, b Fault) int { return strings.Compare(a.Name, b.Name) })
	return values, faults
}

// unread explains why an annotation that depends on another one (see Needs) is ignored. It returns "" if the annotation must be parsed.
func (r *Reader) unread(a Annotation, in map[string]string) string {
	if a.Needs == "" {
		return ""
	}
	if _, set := in[r.prefix+a.Needs]; !set && r.preset.values[a.Needs] == "" {
		if a.Guards {
			return a.Needs + " is not set, so this one keeps nobody out; add it"
		}
		return a.Needs + " is not set; add it, or remove this one"
	}
	if in[r.prefix+a.Name] == "" {
		return "it is empty; write a value, or remove it"
	}
	return ""
}

// compare checks each annotation against the others, after all of them were parsed. An annotation that already has
// a fault is not also reported as having no effect.
func (r *Reader) compare(in map[string]string, values *Values, found []Fault) []Fault {
	var faults []Fault
	for full := range in {
		a, ok := r.known[strings.TrimPrefix(full, r.prefix)]
		if !ok || !strings.HasPrefix(full, r.prefix) {
			continue
		}
		if a.Incomplete != nil && a.Incomplete(values) {
			faults = append(faults, Fault{Name: full, Kind: Invalid, Closes: true, Message: fmt.Sprintf(
				"annotation %s: %s, or remove this one to open the paths to everybody", full, a.Idle(values))})
			continue
		}
		if a.Clash != nil {
			if err := a.Clash(values); err != nil {
				faults = append(faults, a.invalid(full, err))
				continue
			}
		}
		if a.Idle != nil && !slices.ContainsFunc(found, func(f Fault) bool { return f.Name == full }) {
			if why := a.Idle(values); why != "" {
				faults = append(faults, Fault{Name: full, Kind: Idle, Message: fmt.Sprintf("annotation %s has no effect: %s", full, why)})
			}
		}
	}
	return faults
}

// Guards returns a fingerprint of the annotations that restrict access, or "" if there are none. It leaves out the lists of
// client IPs, because the lists of two versions of an Ingress can be intersected instead of compared.
func (r *Reader) Guards(in map[string]string) string {
	var guards []string
	for full, value := range in {
		if name, ours := strings.CutPrefix(full, r.prefix); ours && r.known[name].Guards && r.unread(r.known[name], in) == "" && !strings.HasSuffix(name, "-source-range") {
			guards = append(guards, name+strconv.Quote(value))
		}
	}
	slices.Sort(guards)
	return strings.Join(guards, "")
}
