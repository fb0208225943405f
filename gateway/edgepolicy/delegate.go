package edgepolicy

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

const (
	maxDelegatedHosts = 256
	maxDelegatedPaths = 1024
	maxNamespaces     = 256
)

// allHosts is the host of an entry that covers every name without a more specific entry.
const allHosts = "*"

// Delegation is an entry of an EdgePolicy's spec.delegate. It lets teams share a hostname by saying which namespaces may serve which
// paths. After parsing, the keys of Paths have no trailing slash, so the root is "".
type Delegation struct {
	Host  string              `json:"host" required:"true" doc:"A hostname, a wildcard such as *.example.com for all names below it, or * for all names. The most specific entry counts."`
	Paths map[string][]string `json:"paths" required:"true" doc:"Maps each path prefix to the namespaces that may serve it, such as /blog: [blog, team-*]. The longest matching prefix applies. The policy's own namespace may serve all paths, and is the only one that may serve paths that match no prefix."`
}

// Extent describes the set of request paths that a routing rule can match.
type Extent struct {
	// The rule matches only Path if Exact is set. Otherwise it can match Path and every path below it. For a regex, Path is the fixed folder
	// with which all matches begin, such as "/api/" for ^/api/v[12].
	Path  string
	Exact bool
	// LongerPrefixesWin is set if rules with a longer prefix take precedence over this rule.
	// That is true for a prefix match, but not for a regex.
	LongerPrefixesWin bool
}

// WholeHost returns the Extent of a setting that takes all requests for a hostname away from the routes. It covers every path, and no
// longer prefix wins over it.
func WholeHost() Extent { return Extent{Path: "/"} }

// readDelegations validates spec.delegate, and normalizes its hosts and paths in place.
func readDelegations(block *filter.Block, list []Delegation) {
	block.CheckMaxLength(".delegate", len(list), maxDelegatedHosts)
	if list != nil && len(list) == 0 {
		block.Refuse(".delegate", "the list is empty; write an entry with host and paths, or remove the field")
	}
	for i := range list {
		d := &list[i]
		entry := block.At(".delegate[%d]", i)
		if d.Host != allHosts {
			d.Host = readHost(entry, d.Host)
		}
		if slices.ContainsFunc(list[:i], func(other Delegation) bool { return other.Host == d.Host }) {
			entry.Refuse(".host", "an earlier entry has the host %s; write all its paths in one entry", problem.Quote(d.Host))
		}
		entry.CheckMaxLength(".paths", len(d.Paths), maxDelegatedPaths)
		paths := map[string][]string{}
		for _, rawPath := range slices.Sorted(maps.Keys(d.Paths)) {
			prefix := readPrefix(entry, ".paths", rawPath)
			if _, duplicate := paths[prefix]; duplicate {
				entry.Refuse(".paths", "%s is there with and without its last slash; write it once", problem.Quote(rawPath))
			}
			paths[prefix] = d.Paths[rawPath]
			validateNamespaces(entry.At(".paths[%s]", problem.Quote(rawPath)), d.Paths[rawPath])
		}
		d.Paths = paths
	}
}

// Delegations returns the entries that apply to a route's hostname. Of the entries that cover the hostname, only the most specific one
// applies: for shop.example.com, an entry with that name wins over one with *.example.com.
//
// If the hostname is itself a wildcard, the entries that it covers apply too.
func (p *Policy) Delegations(host model.HostName) (found []*Delegation) {
	var mostSpecific *Delegation
	for i := range p.Delegate {
		d := &p.Delegate[i]
		switch {
		case coversHost(d.Host, string(host)):
			if mostSpecific == nil || coversHost(mostSpecific.Host, d.Host) {
				mostSpecific = d
			}
		case coversHost(string(host), d.Host):
			found = append(found, d)
		}
	}
	if mostSpecific != nil {
		found = append(found, mostSpecific)
	}
	return found
}

// HostsWithheldFrom returns the hostnames of which the namespace does not own all paths, or nil if there are none.
func (p *Policy) HostsWithheldFrom(namespace string) model.ForeignHosts {
	foreign := model.ForeignHosts{}
	var withheld []string
	for i := range p.Delegate {
		d := &p.Delegate[i]
		if d.ForbiddenPath(namespace, WholeHost()) != "" {
			foreign[cmp.Or(d.Host, allHosts)] = true
			withheld = append(withheld, d.Host)
		}
	}
	if withheld == nil {
		return nil
	}
	for _, d := range p.Delegate {
		name := cmp.Or(d.Host, allHosts)
		if !foreign[name] && slices.ContainsFunc(withheld, func(pattern string) bool { return coversHost(pattern, d.Host) }) {
			foreign[name] = false
		}
	}
	return foreign
}

// An empty pattern matches all names. As in Gateway API, a wildcard stands for any number of labels, so *.example.com covers
// a.b.example.com.
func coversHost(pattern, name string) bool {
	if pattern == "" || pattern == name {
		return true
	}
	suffix, isWildcard := strings.CutPrefix(pattern, "*")
	return isWildcard && strings.HasSuffix(name, suffix)
}

// ForbiddenPath returns a path within the extent that the namespace may not serve, or "" if the whole extent is allowed. d.Paths may list
// namespaces as patterns, such as team-*.
func (d *Delegation) ForbiddenPath(namespace string, extent Extent) string {
	rulePath := strings.TrimSuffix(extent.Path, "/")
	prefix := rulePath
	for prefix != "" {
		if _, isDelegated := d.Paths[prefix]; isDelegated {
			break
		}
		lastSlash := strings.LastIndexByte(prefix, '/')
		prefix = prefix[:max(0, lastSlash)]
	}
	// If no prefix is delegated, prefix is now "" and has no entry. The list is then empty, and matches no namespace.
	if !matchesAny(d.Paths[prefix], namespace) {
		return extent.Path
	}
	if extent.Exact || extent.LongerPrefixesWin {
		return ""
	}
	// The rule could also capture deeper paths that belong to other namespaces.
	return cmp.Or(d.ForbiddenPrefixesBelow(namespace, rulePath)...)
}

func (d *Delegation) ForbiddenPrefixesBelow(namespace, path string) (prefixes []string) {
	below := strings.TrimSuffix(path, "/") + "/"
	for inner, namespaces := range d.Paths {
		if strings.HasPrefix(inner, below) && !matchesAny(namespaces, namespace) {
			prefixes = append(prefixes, inner)
		}
	}
	slices.Sort(prefixes)
	return prefixes
}

func (d *Delegation) PathsOf(namespace string) (prefixes []string) {
	for prefix, namespaces := range d.Paths {
		if matchesAny(namespaces, namespace) {
			prefixes = append(prefixes, cmp.Or(prefix, "/"))
		}
	}
	slices.Sort(prefixes)
	return prefixes
}
