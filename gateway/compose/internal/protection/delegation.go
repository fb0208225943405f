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

// Delegated is an entry of a policy that an object must keep to.
type Delegated struct {
	*edgepolicy.Delegation
	Policy snapshot.Key
}

// Refusal says that a path is not delegated to a namespace.
func (d Delegated) Refusal(namespace, path string) string {
	return fmt.Sprintf("EdgePolicy %s does not delegate %s of host %q to namespace %s", d.Policy, problem.Quote(path), d.Host, namespace)
}

// DelegationsOn lists the entries of some policies that apply to a host name.
func DelegationsOn(policies []*edgepolicy.Policy, host model.HostName) (all []Delegated) {
	for _, p := range policies {
		for _, d := range p.Delegations(host) {
			all = append(all, Delegated{d, p.Key})
		}
	}
	return all
}

// Withheld returns the first entry that keeps a part of an extent from a namespace, and a path in that part. The path is "" if none does.
func Withheld(all []Delegated, namespace string, e edgepolicy.Extent) (by Delegated, path string) {
	for _, d := range all {
		if path := d.Withholds(namespace, e); path != "" {
			return d, path
		}
	}
	return Delegated{}, ""
}

// HostWithheld says why a namespace may not have a whole host, or returns "". What has no host name gets only the names that nobody has.
func HostWithheld(policies []*edgepolicy.Policy, namespace string, name model.HostName) string {
	if name == model.AnyHost {
		return ""
	}
	by, path := Withheld(DelegationsOn(policies, name), namespace, edgepolicy.WholeHost())
	if path == "" {
		return ""
	}
	return by.Refusal(namespace, path)
}

// ExtentOf says which requests a match may take. Conditions only decide among matches of the same path.
func ExtentOf(m *claim.Match) edgepolicy.Extent {
	if !m.Regex {
		return edgepolicy.Extent{Path: m.Value, Exact: m.Exact, Yields: !m.Exact}
	}
	beginning := urlmatch.ProvenPrefix(m.Value)
	return edgepolicy.Extent{Path: beginning[:strings.LastIndexByte(beginning, '/')+1]}
}
