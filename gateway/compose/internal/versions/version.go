package versions

import (
	"cmp"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/protection"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// Version is one immutable version of an Ingress, route, Gateway or Service. It holds the object's claim (the hosts, paths and ports
// that it asks for), and data derived from that claim.
type Version struct {
	*claim.Claim
	// Regexes are the regular expressions that the proxy must validate, because the daemon has no PCRE.
	Regexes []string
	// ImplicitRegexes are literal paths with special characters. They become regexes if another Ingress on the host enables regexes.
	ImplicitRegexes []string
	// NewestVersion is usually nil. If an edit has made the object invalid, headgate keeps its last good version. In that version,
	// NewestVersion holds what could be read of the invalid one.
	NewestVersion *Version
	// WithoutPolicies is set only in the copy of a Version to which its policies have been attached. It points to the original.
	WithoutPolicies *Version
	// PolicyAccessFingerprint is a fingerprint of the attached policies that have access checks or are unusable. It is "" if there are
	// none. Equal fingerprints mean equal checks.
	PolicyAccessFingerprint string
	// DelegationPolicies are the policies that restrict which hostnames an Ingress may use.
	DelegationPolicies []*edgepolicy.Policy
	// ACMEDeniedHosts are the hosts of a route where its namespace may not answer ACME challenges.
	ACMEDeniedHosts []model.HostKey
}

// EachBackendPath visits a slice of paths that consecutive hosts share only once.
func (v *Version) EachBackendPath(visit func(*claim.Path)) {
	for i := range v.Hosts {
		host := &v.Hosts[i]
		if host.Fallback != nil && host.Fallback.Backend.Service != "" {
			visit(host.Fallback)
		}
		if i > 0 && sorted.SameSlice(host.Paths, v.Hosts[i-1].Paths) {
			continue
		}
		for k := range host.Paths {
			if host.Paths[k].Backend.Service != "" {
				visit(&host.Paths[k])
			}
		}
	}
}

func (v *Version) ServiceOf(b claim.Backend) snapshot.Key {
	return snapshot.Key{Namespace: cmp.Or(b.Namespace, v.Meta.Namespace), Name: b.Service}
}

// IsHTTPOrGRPCRoute reports whether the object is an HTTPRoute or GRPCRoute with hosts. The hosts of such a route name a Gateway's
// listener, while the hosts of an Ingress do not.
func (v *Version) IsHTTPOrGRPCRoute() bool { return len(v.Hosts) > 0 && v.Hosts[0].Listener != "" }

func (v *Version) HasStreamsOrAddresses() bool {
	if v == nil {
		return false
	}
	return len(v.Streams) > 0 || v.Addresses != nil
}

func (v *Version) AsWritten() *Version { return cmp.Or(v.WithoutPolicies, v) }

// HasRequestChecks reports whether an Ingress has an access check that inspects requests, such as a login, either its own or from a policy.
func (v *Version) HasRequestChecks() bool {
	return v.AccessFingerprint != "" || v.PolicyAccessFingerprint != ""
}

// DeclaredAccessFingerprint identifies the object's own access checks, and which policies it references. Unlike PolicyAccessFingerprint, it
// does not depend on the content of those policies. So comparing it between two versions shows whether an edit of the object itself may
// have changed the checks. It is "" if there are neither checks nor references.
func (v *Version) DeclaredAccessFingerprint() string {
	fingerprint := v.AccessFingerprint
	for _, ref := range v.Policies {
		// A malformed reference must differ from a valid one, so its error message (otherwise "") is part of its identity.
		identity := ref.String() + ref.Invalid
		// The policy's strength is not known here, so assume the strictest.
		fingerprint += protection.Entry(identity, claim.Selects)
	}
	return fingerprint
}

func (v *Version) ID() ID {
	if v.Meta.UID != "" {
		return ID{kind: v.Kind, uidOrName: v.Meta.UID}
	}
	return ID{kind: v.Kind, uidOrName: v.Meta.String()}
}

func (v *Version) Source() model.Source {
	return model.Source{Kind: v.Kind, Namespace: v.Meta.Namespace, Name: v.Meta.Name}
}

func (v *Version) HasRegexes() bool { return len(v.Regexes) > 0 || len(v.ImplicitRegexes) > 0 }

func (v *Version) EachRegex(visit func(string)) {
	for _, list := range [][]string{v.Regexes, v.ImplicitRegexes} {
		for _, regex := range list {
			visit(regex)
		}
	}
}

// New makes a version of a claim, and collects its regular expressions.
func New(c *claim.Claim) *Version {
	v := &Version{Claim: c}
	if c.Newest != nil {
		v.NewestVersion = New(c.Newest)
	}
	// A canary Ingress's paths only select paths of the main Ingress, and are never run as regexes. Its only regex is the one for a header.
	if c.Canary != nil {
		if c.Canary.Pattern != "" {
			v.Regexes = []string{c.Canary.Pattern}
		}
		return v
	}
	for _, regex := range c.SnippetPatterns {
		v.Regexes = append(v.Regexes, regex.Text)
	}
	// The proxy wraps the regex of a route's match in a group before it runs it. RegexForms returns both the wrapped regex and the regex as
	// written, and both must be validated. Otherwise a broken regex such as "a)(b" would pass, because it compiles once it is wrapped.
	for _, regex := range c.UnvalidatedRegexes {
		v.Regexes = append(v.Regexes, urlmatch.RegexForms(regex)...)
	}
	if v.IsHTTPOrGRPCRoute() {
		for _, list := range GroupHostsByPaths(c.Hosts) {
			v.Regexes = append(v.Regexes, regexesOfMatches(list.Paths)...)
		}
		v.Regexes = collection.SortedUnique(v.Regexes, strings.Compare)
		return v
	}
	v.addIngressPathRegexes()
	return v
}

func (v *Version) addIngressPathRegexes() {
	for i := range v.Hosts {
		for j := range v.Hosts[i].Paths {
			p := &v.Hosts[i].Paths[j]
			if p.InvalidReason != "" || p.HasOnlyPlainCharacters() {
				continue
			}
			if p.Regex {
				v.Regexes = append(v.Regexes, p.Value)
			} else {
				v.ImplicitRegexes = append(v.ImplicitRegexes, p.Value)
			}
		}
	}
}

// ID identifies an object by its UID, so that a recreated object with the same name gets another ID. Without a UID, the name is used.
type ID struct{ kind, uidOrName string }

// ObjectName identifies an HTTPRoute or GRPCRoute. Such names sort by "namespace/name".
type ObjectName string

// ObjectNameOf returns the name of the version's object, such as "shop/web\x00HTTPRoute". The separator sorts before every other
// character, so the kind only breaks ties.
func ObjectNameOf(v *Version) ObjectName { return ObjectName(v.Meta.String() + "\x00" + v.Kind) }

// sharedPaths is a list of paths and the hosts that share it. A route may have 1,024 hosts, which usually all share one list.
type sharedPaths struct {
	Paths []claim.Path
	Hosts []model.HostKey
}

// GroupHostsByPaths groups the hosts that share the same slice of paths.
func GroupHostsByPaths(hosts []claim.Host) []sharedPaths {
	var groups []sharedPaths
	for i := range hosts {
		paths := hosts[i].Paths
		at := slices.IndexFunc(groups, func(group sharedPaths) bool { return sorted.SameSlice(group.Paths, paths) })
		if at < 0 {
			at = len(groups)
			groups = append(groups, sharedPaths{Paths: paths})
		}
		groups[at].Hosts = append(groups[at].Hosts, hosts[i].HostKey)
	}
	return groups
}

func regexesOfMatches(paths []claim.Path) []string {
	var regexes []string
	for i := range paths {
		for _, regex := range paths[i].Regexes() {
			regexes = append(regexes, urlmatch.RegexForms(regex)...)
		}
	}
	return regexes
}

// KeyOfSource returns the key of the object that a route comes from.
func KeyOfSource(s model.Source) claim.Key {
	return claim.Key{Kind: s.Kind, Namespace: s.Namespace, Name: s.Name}
}
