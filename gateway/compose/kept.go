package compose

import (
	"cmp"
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/ipam"
	"headgate/gateway/snapshot"
)

// Kept is what a Builder remembers and could not compute again from a snapshot: it is to be kept over a restart of the daemon, lest
// an object that is broken by then is served worse than before. Lists are sorted by key; the parts of one that did not change are the same pointers.
type Kept struct {
	snapshot.Kept
	// Services are the versions whose annotations hold in place of newer, broken ones.
	Services []*KeptService
	// PeerSecrets are the good versions of all Secrets that are named for TLS to peers: one that cannot be read when the daemon
	// starts is no reason to answer 503.
	PeerSecrets []*KeptSecret
	// Certificates are the last good versions of the broken Secrets of listeners, whose status must say that they still serve.
	Certificates []*KeptSecret `json:",omitempty"`
	// Leases keep addresses stable where no status records them, or their pool is gone. The oldest object comes first.
	Leases []ipam.Lease `json:",omitempty"`
}

// KeptService is the last good version of a Service whose annotations are broken.
type KeptService struct {
	snapshot.Key
	UID         string
	Annotations map[string]string
}

// KeptSecret is the last good version of a Secret for TLS, in PEM. It is never changed once it is made.
type KeptSecret struct {
	snapshot.Key
	Certificate []byte   `json:",omitempty"`
	PrivateKey  KeptData `json:",omitempty"`
	CA          []byte   `json:",omitempty"`
	// Verified is the newest version before that had authorities, for one that has none any more.
	Verified *KeptSecret `json:",omitempty"`
}

// secret returns a Secret that holds the parts, so that they can be read again.
func (k *KeptSecret) secret() *snapshot.Secret {
	data := snapshot.SecretData{"tls.crt": k.Certificate, "tls.key": k.PrivateKey, "ca.crt": k.CA}
	return &snapshot.Secret{Meta: snapshot.Meta{Key: k.Key}, Type: tlsSecretType, Data: data}
}

func sortedSecrets(secrets map[snapshot.Key]*KeptSecret) []*KeptSecret {
	return slices.SortedFunc(maps.Values(secrets), func(a, b *KeptSecret) int { return a.Compare(b.Key) })
}

// KeptData is a private key. It is written in the clear by JSON, and by nothing else.
type KeptData []byte

// String implements fmt.Stringer.
func (KeptData) String() string { return "[redacted]" }

// GoString implements fmt.GoStringer.
func (KeptData) GoString() string { return "[redacted]" }

// Equal reports whether both hold the same pointers.
func (k Kept) Equal(o Kept) bool {
	return k.Kept.Equal(o.Kept) && slices.Equal(k.Services, o.Services) && slices.Equal(k.PeerSecrets, o.PeerSecrets) &&
		slices.Equal(k.Certificates, o.Certificates) && slices.EqualFunc(k.Leases, o.Leases, ipam.Lease.Equal)
}

// LastGood gives what is to be kept over a restart of the daemon.
func (b *Builder) LastGood() Kept {
	var versions []*version
	for e := range b.inputs.standIns {
		id := e.parsed.id()
		if v := cmp.Or(b.memory.lastGood[id], b.memory.regexes[id]); v != nil && v != e.parsed { // see stillClosing for the second
			versions = append(versions, v)
		}
	}
	k := Kept{Kept: b.keepVersions(versions), PeerSecrets: sortedSecrets(b.memory.peers), Certificates: sortedSecrets(b.gateways.kept), Leases: b.memory.leases}
	k.EdgePolicies = b.keptPolicies()
	for key, last := range b.memory.services {
		if last.of != b.inputs.services[key] {
			k.Services = append(k.Services, last.kept)
		}
	}
	slices.SortFunc(k.Services, func(a, b *KeptService) int { return a.Compare(b.Key) })
	return k
}

// Remember gives back what LastGood gave before a restart. It is called before the first Build. What is invalid by the
// present options is forgotten.
func (b *Builder) Remember(k Kept) {
	b.memory.leases = k.Leases
	b.rememberCertificates(k.Certificates)
	b.rememberPolicies(k.EdgePolicies)
	for _, v := range b.restoreVersions(k.Kept) {
		b.rememberRegexes(v)
		if v.Withheld == "" {
			b.memory.lastGood[v.id()] = v
		}
	}
	for _, v := range k.Services {
		if values, readable, _ := b.readService(v.Annotations); readable {
			b.memory.services[v.Key] = &servicePolicy{kept: v, values: values}
		}
	}
	for _, v := range k.PeerSecrets {
		if secret := restorePeerSecret(v); secret != nil {
			b.memory.peers[v.Key] = secret
		}
	}
}

// keepVersions has each source store its versions, sorted by key, and its own memory.
func (b *Builder) keepVersions(versions []*version) snapshot.Kept {
	byKind := map[string][]*claim.Claim{}
	for _, v := range versions {
		byKind[v.Kind] = append(byKind[v.Kind], v.Claim)
	}
	var kept snapshot.Kept
	for kind, reader := range b.readers {
		slices.SortFunc(byKind[kind], func(x, y *claim.Claim) int { return x.Meta.Compare(y.Meta.Key) })
		reader.Keep(byKind[kind], &kept)
	}
	return kept
}

// restoreVersions has each source read its versions again, and leaves out those that have become invalid.
func (b *Builder) restoreVersions(kept snapshot.Kept) []*version {
	var versions []*version
	for _, reader := range b.readers {
		for _, c := range reader.Restore(kept) {
			if c.Invalid == "" {
				versions = append(versions, newVersion(c))
			}
		}
	}
	return versions
}

// standsFor reports whether a remembered version may stand for the present Service: not for another one of its name.
func (p *servicePolicy) standsFor(uid string) bool {
	return p != nil && (p.kept.UID == "" || uid == "" || p.kept.UID == uid)
}
