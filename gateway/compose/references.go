package compose

import (
	"maps"
	"slices"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// references caches the parts of a Result that are expensive to compute, because that visits all objects. They do not depend on
// endpoints, so a build in which only pods have changed reuses the previous value.
type references struct {
	// peerSecrets are the Secrets that routes, policies and BGP peers need. certificateSecrets are other Secrets with certificates.
	peerSecrets        []snapshot.Key
	certificateSecrets []snapshot.Key
	configMaps         []snapshot.Key
	unknownRegexes     []string         // patterns that the proxy has not validated yet
	loginDomains       []model.HostName // the domains of the OIDC session cookies of all policies
}

// listReferences collects the Secrets, ConfigMaps, regular expressions and login domains that objects reference. It also evicts the
// regular expressions and Secrets that are no longer referenced from the caches.
//
// The data comes from the Builder's stages (intake, routing, policies, certs and placement), each of which does one step of turning
// Kubernetes objects into the proxy's configuration.
func (b *Builder) listReferences() *references {
	b.intake.EvictUnusedRegexVerdicts()
	b.routing.ForgetUnused()
	r := &references{
		peerSecrets:        b.referencedSecrets(),
		certificateSecrets: b.routing.CertificateSecrets(),
		configMaps:         b.routing.ConfigMaps(),
		unknownRegexes:     b.intake.UnknownRegexes(),
		loginDomains:       b.policies.LoginDomains(),
	}
	// An object is held back until the proxy has validated its regular expressions. It may need a Secret that looks unused until then.
	if len(r.unknownRegexes) == 0 {
		b.certs.ForgetUnused()
	}
	return r
}

// referencedSecrets lists the Secrets that routes, policies and BGP peers need, sorted.
func (b *Builder) referencedSecrets() []snapshot.Key {
	// NamedSecretUsers has a key for each Secret that is used for TLS to backends or for authentication. MetalLB.Secrets are the Secrets
	// of BGP peers.
	keys := append(slices.Collect(maps.Keys(b.certs.NamedSecretUsers)), b.placement.MetalLB.Secrets...)
	slices.SortFunc(keys, snapshot.Key.Compare)
	return slices.Compact(keys)
}
