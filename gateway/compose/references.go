package compose

import (
	"maps"
	"slices"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// references are the parts of a Result that take a walk through all objects. They do not depend on endpoints, so a build for a changed
// pod reuses those of the previous build.
type references struct {
	peerSecrets        []snapshot.Key
	certificateSecrets []snapshot.Key
	configMaps         []snapshot.Key
	unknownRegexes     []string
	loginDomains       []model.HostName
}

// listReferences also forgets what was cached about the regular expressions and Secrets that no object references any more.
func (b *Builder) listReferences() *references {
	b.intake.ForgetRegexes()
	b.routing.ForgetUnused()
	r := &references{
		peerSecrets:        b.referencedSecrets(),
		certificateSecrets: b.routing.CertificateSecrets(),
		configMaps:         b.routing.ConfigMaps(),
		unknownRegexes:     b.intake.UnknownRegexes(),
		loginDomains:       b.policies.LoginDomains(),
	}
	if len(r.unknownRegexes) == 0 { // otherwise an object that may reference a Secret is still waiting for the proxy
		b.certs.ForgetUnused()
	}
	return r
}

// referencedSecrets lists the Secrets that routes, policies and BGP peers need, sorted.
func (b *Builder) referencedSecrets() []snapshot.Key {
	keys := append(slices.Collect(maps.Keys(b.certs.PeerSecretUsers)), b.placement.MetalLB.Secrets...)
	slices.SortFunc(keys, snapshot.Key.Compare)
	return slices.Compact(keys)
}
