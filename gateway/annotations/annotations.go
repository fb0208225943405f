// Package annotations reads the annotations of an Ingress, and our own ones of a Service, into typed values.
// Each annotation, or family of them, has a file of its own with parsers, limits, documentation and examples;
// those of filters are in gateway/filter. The names and meanings on an Ingress are those of ingress-nginx. No string
// leaves this package unparsed.
//
// It is pure: gateway/translate/ingress and gateway/compose run it, the reference page is made from the lists.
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

// DefaultPrefix stands before "/" in the names of ingress-nginx's annotations.
const DefaultPrefix = "nginx.ingress.kubernetes.io"

// ServicePrefix stands before "/" in the names of the annotations of a Service. It is not configurable.
const ServicePrefix = "headgate.io"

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

// Annotation is one that a Reader reads.
type Annotation = Of[Values]

// Of describes one annotation that is parsed into an S.
type Of[S any] struct {
	Name    string // without the prefix
	Doc     string // what it does, in sentences
	Values  string // what may be written: unit and range
	Default string // what holds without it
	Example string // a value that parses
	Risk    Risk
	Scope   Scope
	// Guards is set where the annotation says who may come in: paths whose value is invalid are closed. For those of a filter it
	// follows from filter.Kind.Access.
	Guards bool
	// Needs names the annotation that this one is a companion of. Without that one, or with an empty value, it is not read.
	Needs string
	// AsksAlone is set where the companion shows by itself that the paths are not for everybody: without the other, they are closed.
	AsksAlone bool
	// Lenient is set where ingress-nginx takes the default for a wrong value. So does headgate, with a warning.
	Lenient bool
	// Capped is set where ingress-nginx has no upper bound. A value above ours counts as that bound, with a warning.
	Capped bool
	// Parse reads a value into its field. The error says what to write instead.
	Parse func(value string, into *S) error
	// Clash reports that the value cannot go with those of the other annotations; it is asked when all could be
	// parsed. The annotation is then as invalid as one that does not parse. May be nil.
	Clash func(*S) error
	// Idle says why the annotation does nothing beside the others, or gives "". May be nil.
	Idle func(*S) string
	// Incomplete reports that the annotation is idle although it asks for a check. The paths are then closed. May be nil.
	Incomplete func(*S) bool
	// Skipped returns List.Skipped of an annotation that is a List. May be nil.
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
	// SourceRanges are the client addresses that may come in, or may not.
	SourceRanges *SourceRanges
	Addresses    claim.AddressWish
	// Families holds the value of each Family of which an annotation is set, by its type.
	Families map[reflect.Type]any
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

// Prefix is what the names begin with, "/" included.
func (r *Reader) Prefix() string { return r.prefix }

// Knows reports whether there is an annotation of that name, which is written without its prefix.
func (r *Reader) Knows(name string) bool { return r.known[name].Name != "" }

// Read reads the annotations under the prefix, and no others; of those that belong on another object it reports. Faults are
// sorted by name. Values that come with a fault of kind Invalid are those that could be read; they need not go together.
func (r *Reader) Read(in map[string]string) (Values, []Fault) {
	values := r.defaults()
	var faults []Fault
	readable := true
	for full, value := range in {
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

// unread says why a companion of another annotation is not read, or returns "".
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

// compare looks at each annotation beside the others, none of which is invalid. One that has a fault already is not called idle.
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

// Guards returns a text that changes with every annotation that controls access, or "" if there is none. Lists of client
// addresses are left out: those of two versions can be intersected.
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
