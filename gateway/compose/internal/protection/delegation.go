package protection

import (
	"fmt"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// DelegationRule is one delegation rule, together with the EdgePolicy that contains it.
type DelegationRule struct {
	*edgepolicy.Delegation
	Policy snapshot.Key
}

func (d DelegationRule) DenialMessage(namespace, path string) string {
	return fmt.Sprintf("EdgePolicy %s does not delegate %s of host %q to namespace %s", d.Policy, problem.Quote(path), d.Host, namespace)
}

// DelegationsOn lists the delegation rules of the policies that apply to a hostname.
func DelegationsOn(policies []*edgepolicy.Policy, host model.HostName) (all []DelegationRule) {
	for _, p := range policies {
		for _, d := range p.Delegations(host) {
			all = append(all, DelegationRule{d, p.Key})
		}
	}
	return all
}

// FindDenial returns the first rule that denies a namespace some of the paths in extent, which is a set of paths such as "everything below
// /blog". It also returns an example of a denied path, or "" if all paths are allowed.
func FindDenial(rules []DelegationRule, namespace string, extent edgepolicy.Extent) (rule DelegationRule, path string) {
	for _, d := range rules {
		if path := d.ForbiddenPath(namespace, extent); path != "" {
			return d, path
		}
	}
	return DelegationRule{}, ""
}

// WhyHostDenied explains why a namespace may not serve all paths of a hostname, or returns "". The catch-all host is always allowed,
// because it also serves names that nobody has delegated. The proxy keeps the others from it, by ForeignHostsOf.
func WhyHostDenied(policies []*edgepolicy.Policy, namespace string, name model.HostName) string {
	if name == model.AnyHost {
		return ""
	}
	rule, path := FindDenial(DelegationsOn(policies, name), namespace, edgepolicy.WholeHost())
	if path == "" {
		return ""
	}
	return rule.DenialMessage(namespace, path)
}

// ForeignHostsOf returns the hostnames that a namespace's routes on the catch-all host must not serve.
func ForeignHostsOf(policies []*edgepolicy.Policy, namespace string) (all []model.ForeignHosts) {
	for _, p := range policies {
		if foreign := p.HostsWithheldFrom(namespace); foreign != nil {
			all = append(all, foreign)
		}
	}
	return all
}

// ExtentOf returns the set of paths that a match may cover. It ignores conditions such as headers, which only choose among matches of the
// same path. A regex covers everything below the last slash of its literal prefix.
func ExtentOf(m *claim.Match) edgepolicy.Extent {
	if !m.Regex {
		// With LongerPrefixesWin, a prefix does not cover subpaths that are delegated to other namespaces. For example, the prefix "/"
		// does not cover "/blog" if that belongs to the namespace blog.
		return edgepolicy.Extent{Path: m.Value, Exact: m.Exact, LongerPrefixesWin: !m.Exact}
	}
	literalPrefix := urlmatch.ProvenPrefix(m.Value)
	return edgepolicy.Extent{Path: literalPrefix[:strings.LastIndexByte(literalPrefix, '/')+1]}
}
