// Package claim describes what one object requests from the gateway, in the same terms for all kinds of objects: listeners, hosts,
// matches, filters and backends. For example, an Ingress and an HTTPRoute both become a Claim. The packages in gateway/translate create
// claims, and gateway/compose resolves their conflicts and builds the model. This package holds only data.
package claim

import (
	"cmp"
	"slices"

	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Key names the object behind a claim. Objects of different kinds may share a name.
type Key struct {
	Kind string `json:"Kind"`
	snapshot.Key
}

// String gives "Kind namespace/name".
func (k Key) String() string { return k.Kind + " " + k.Key.String() }

// Claim is what one version of an object asks for. Unless it is Derived, it depends on nothing but that version and the
// configuration of its source. It is never changed once it is made.
type Claim struct {
	// Kind and Meta say who asks, and since when.
	Kind string
	Meta *snapshot.Meta
	// Object is the version that the claim was read from.
	Object Object
	// Derived is set if the claim also depends on what other objects permit. An earlier claim is never served in its place, because
	// that could keep alive what they have withdrawn.
	Derived bool
	// Newest is set if the source has made the claim of an earlier version, because the newest one cannot be served. It says what is protected.
	Newest *Claim

	// ListedClass is the class of an Ingress, if the configuration lists it in ingressClasses. Class is the same name if that class
	// has addresses of its own, and is then also in the keys of Hosts.
	ListedClass string
	Class       model.ClassName

	Listener Listener
	// Hosts are sorted and hold each key once. Either all of them have a listener, or none.
	Hosts []Host
	// Root serves exactly "/" of each host, ahead of the paths of all claims; may be nil.
	Root *Path
	// Rest are the filters for requests that no path matches, on hosts where this is the oldest claim; may be nil.
	Rest    *Filters
	Streams []Stream
	// Addresses is nil for a claim that needs none of its own.
	Addresses *Addresses
	// Gateway is nil for a claim without listeners of its own. It needs Addresses.
	Gateway *Gateway
	// Clients are the only addresses that the paths and streams are open to; nil means all.
	Clients *model.Clients
	// LosesClientIP is set if the trusted proxies of the object's class are not in force. Checks of the client IP then fail closed.
	LosesClientIP bool
	// StringPrefixes is set if the object's checks were written for a gateway in which the prefix /admin also matches /admin.php.
	StringPrefixes bool
	// OnlyDenyList is set if Clients comes from a deny-list, without an allow-list.
	OnlyDenyList bool
	// BanGuards is the part of Guards that only refuses some paths, methods or user agents, and so is no substitute for a login.
	BanGuards string
	// Guards identifies all other access control, and is "" without any. A last good version with other guards is not served.
	Guards string
	// Policies are those that the object names for all its paths.
	Policies []PolicyRef
	// Redirects is set if a redirect is to hide the backends. A last good version without one is not served.
	Redirects bool
	// Patterns are the regular expressions of snippets.
	Patterns []Pattern
	// Unchecked are regular expressions of matches whose RegexVerdict the source waits for.
	Unchecked []string

	// Invalid says why this version cannot be served. The last good version is served instead; without one, the paths return 503.
	Invalid string
	// Withheld says why the paths return 503 even if there is a last good version: their access control is broken or not supported.
	Withheld string
	// IgnoresForeign is set if its Services get requests although other products restrict access to them.
	IgnoresForeign bool
	// Shadow is set while another controller still owns the object. It is served, but nothing about it is written to the cluster.
	Shadow bool
	// Canary is nil for a claim that serves its paths itself.
	Canary *Canary
	// Problems are those that can be seen without looking at other objects.
	Problems []problem.Problem
}

// Pattern is a regular expression outside of a path, which the proxy must accept before the claim is served.
type Pattern struct {
	Text, Field string
}

// Key names the object.
func (c *Claim) Key() Key { return Key{c.Kind, c.Meta.Key} }

// Host returns what the claim asks for a host, or nil.
func (c *Claim) Host(key model.HostKey) *Host {
	at, found := FindHost(c.Hosts, key)
	if !found {
		return nil
	}
	return &c.Hosts[at]
}

// FindHost returns the index at which a sorted list has the host, or would have it.
func FindHost(hosts []Host, key model.HostKey) (at int, found bool) {
	return slices.BinarySearchFunc(hosts, key, func(h Host, k model.HostKey) int { return h.Compare(k) })
}

// Problem makes a problem about a field of the object that is not served as written.
func (c *Claim) Problem(field string, reason problem.Reason, message string) problem.Problem {
	return problem.New(problem.ObjectOf(c.Kind, c.Meta), field, reason, message)
}

// Warning makes a problem about a field of an object that is served nevertheless.
func (c *Claim) Warning(field string, reason problem.Reason, message string) problem.Problem {
	return c.Problem(field, reason, message).AsWarning()
}

// CompareAge puts the oldest claim first. Claims of the same age are ordered by kind, then by descending key, as ingress-nginx
// orders Ingresses; derived ones by ascending "namespace/name", as Gateway API demands.
func CompareAge(a, b *Claim) int {
	switch order := cmp.Or(a.Meta.Created.Compare(b.Meta.Created), cmp.Compare(a.Kind, b.Kind)); {
	case order != 0:
		return order
	case !a.Derived:
		return b.Meta.Compare(a.Meta.Key)
	case a.Meta.Namespace != b.Meta.Namespace:
		return cmp.Compare(a.Meta.Namespace+"/", b.Meta.Namespace+"/")
	}
	return cmp.Compare(a.Meta.Name, b.Meta.Name)
}
