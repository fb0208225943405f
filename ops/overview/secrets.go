package overview

import (
	"strings"

	"headgate/api/admin"
	"headgate/gateway/claim"
)

// A problem that names no Secret may be about any Secret of its own namespace, and about any certificate from ACME.

func namespaceOf(secret string) string {
	namespace, _, _ := strings.Cut(secret, "/")
	return namespace
}

// secretIndex maps Secrets ("namespace/name") to their positions in some list.
type secretIndex struct{ byName, byNamespace map[string][]int }

func newSecretIndex() secretIndex {
	return secretIndex{byName: map[string][]int{}, byNamespace: map[string][]int{}}
}

func (x secretIndex) add(secret string, position int) {
	x.byName[secret] = append(x.byName[secret], position)
	x.byNamespace[namespaceOf(secret)] = append(x.byNamespace[namespaceOf(secret)], position)
}

// findOnly finds nothing if p may be about several of the Secrets.
func (x secretIndex) findOnly(p admin.Problem) (position int, found bool) {
	own, issued := x.byNamespace[p.Namespace], x.byNamespace[claim.IssuedNamespace]
	if p.Secret != "" {
		own, issued = x.byName[p.Secret], nil
	} else if p.Namespace == claim.IssuedNamespace {
		issued = nil
	}
	switch {
	case len(own)+len(issued) != 1:
		return 0, false
	case len(own) == 1:
		return own[0], true
	}
	return issued[0], true
}

func indexExpiredCertificates(status admin.Status) secretIndex {
	expired := newSecretIndex()
	for i, cert := range status.Certificates {
		if cert.NotAfter.Before(status.Time) {
			expired.add(cert.ID, i)
		}
	}
	return expired
}

// reportedExpiries returns a test for the Secrets whose expiry one of the problems may report.
func reportedExpiries(problems []admin.Problem) func(secret string) bool {
	secrets, namespaces := map[string]bool{}, map[string]bool{}
	for _, p := range problems {
		switch {
		case !isExpiry(p):
		case p.Secret != "":
			secrets[p.Secret] = true
		default:
			namespaces[p.Namespace], namespaces[claim.IssuedNamespace] = true, true
		}
	}
	return func(secret string) bool { return secrets[secret] || namespaces[namespaceOf(secret)] }
}
