package compose

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// identify sets the identity of a route that speaks TLS to its peers, or says why that cannot be.
func (h *hostBuild) identify(c *candidate, r *model.Route, ref upstreamRef) string {
	t := c.path.Settings.PeerTLS
	speaksTLS := r.Profile.Protocol == model.ProtocolHTTPS || r.Profile.Protocol == model.ProtocolGRPCS
	if t == nil || t.Secret == "" && !t.WithoutSecret || !speaksTLS {
		return ""
	}
	if t.Secret == "" {
		unverified := *t
		unverified.Verify = false
		r.Profile.Identity = h.identity(&unverified, &KeptSecret{}, ref).ID
		return ""
	}
	key := snapshot.Key{Namespace: c.version.Meta.Namespace, Name: t.Secret}
	h.seenSecrets = append(h.seenSecrets, key)
	h.peerSecretKeys = append(h.peerSecretKeys, key)
	secret, err := h.readPeerSecret(key)
	if t.Verify && secret != secret.withCA() {
		secret = secret.withCA()
		if err == nil {
			err = fmt.Errorf("it has no ca.crt, which %s needs; write the authorities in PEM there", c.version.Object.Setting("proxy-ssl-verify").Name)
		}
	}
	if err != nil {
		h.notePeerSecret(c, key, secret, err)
	}
	if secret == nil {
		return fmt.Sprintf("Secret %s of %s cannot be used", key, c.version.Object.Setting("proxy-ssl-secret").Name)
	}
	identity := h.identity(t, secret, ref)
	r.Profile.Identity = identity.ID
	return ""
}

func (h *hostBuild) notePeerSecret(c *candidate, key snapshot.Key, last *KeptSecret, err error) {
	field := c.version.Object.Setting("proxy-ssl-secret").Field
	p := c.version.Problem(field, problem.InvalidCertificate, fmt.Sprintf("Secret %s cannot be used: %v", key, err))
	p.Missing = missingCertificate(key, err)
	if errors.Is(err, errNoSecret) {
		p = c.version.Problem(field, problem.SecretNotFound, fmt.Sprintf(
			"there is no Secret %s of type %s or Opaque; create it with tls.crt and tls.key, with ca.crt, or with all three",
			key, tlsSecretType)).WaitsFor("Secret", key)
	}
	if last != nil {
		h.problems = append(h.problems, p.AsWarning().UntilThen(problem.LastGood, "its last good version is used"))
		return
	}
	h.problems = append(h.problems, p.UntilThen(problem.Refused, "the paths that need it answer 503"))
}

// identity makes the identity of a route, once for each host.
func (h *hostBuild) identity(t *claim.PeerTLS, secret *KeptSecret, ref upstreamRef) *model.Identity {
	i := &model.Identity{
		Certificate: secret.Certificate, Key: model.Secret(secret.PrivateKey), Verify: t.Verify, Depth: usualAsZero(t.Depth, 1),
		Name: t.Name, ServerName: t.ServerName, Protocols: t.Protocols, Ciphers: t.Ciphers,
	}
	if t.Verify {
		i.CA = secret.CA
	} else {
		i.Depth = 0
	}
	switch {
	case !t.Verify && !t.ServerName:
		i.Name = "" // nobody would look at it
	case t.NameOfHost:
		i.Name = h.name
	case i.Name == "":
		// The name of the pool, which nginx would take, stands in nobody's certificate. A Service whose name is no
		// label of DNS, as only manifests have it, keeps that one.
		if name, err := model.ParseHostName(ref.service.Name + "." + ref.service.Namespace + ".svc"); err == nil {
			i.Name = name
		}
	}
	i.ID = identityID(i)
	if known := h.identities[i.ID]; known != nil {
		return known
	}
	store(&h.identities, i.ID, i)
	return i
}

// identityID hashes the content. The key enters as bytes: in JSON it would be redacted.
func identityID(i *model.Identity) model.IdentityID {
	text, err := json.Marshal(i)
	if err != nil {
		panic("compose: an identity cannot be written: " + err.Error()) // every field of it can
	}
	return model.IdentityID(filter.Hash(append(text, i.Key...)))
}

// dropUnused forgets the parts of profiles that no route has in the end.
func (h *hostBuild) dropUnused(profiles []model.Profile) {
	if len(h.identities)+len(h.fastcgis) == 0 {
		return
	}
	identities, fastcgis := map[model.IdentityID]struct{}{}, map[model.FastCGIID]struct{}{}
	for _, p := range profiles {
		identities[p.Identity], fastcgis[p.FastCGI] = struct{}{}, struct{}{}
	}
	maps.DeleteFunc(h.identities, func(id model.IdentityID, _ *model.Identity) bool { _, used := identities[id]; return !used })
	maps.DeleteFunc(h.fastcgis, func(id model.FastCGIID, _ *model.FastCGI) bool { _, used := fastcgis[id]; return !used })
}

// catalogue counts who uses the parts of the model that profiles name by a hash of their content.
type catalogue[K cmp.Ordered, T any] struct {
	parts map[K]*T
	users map[K]int
	list  []*T // nil when it must be made again
}

func newCatalogue[K cmp.Ordered, T any]() catalogue[K, T] {
	return catalogue[K, T]{parts: map[K]*T{}, users: map[K]int{}}
}

func (c *catalogue[K, T]) use(used map[K]*T) {
	for id, part := range used {
		if c.users[id] == 0 {
			c.parts[id] = part
			c.list = nil
		}
		c.users[id]++
	}
}

func (c *catalogue[K, T]) unuse(used map[K]*T) {
	for id := range used {
		c.users[id]--
		if c.users[id] == 0 {
			delete(c.users, id)
			delete(c.parts, id)
			c.list = nil
		}
	}
}

// sorted gives the parts in use by their hash. The slice is not changed later.
func (c *catalogue[K, T]) sorted() []*T {
	if c.list == nil && len(c.parts) > 0 {
		for _, id := range slices.Sorted(maps.Keys(c.parts)) {
			c.list = append(c.list, c.parts[id])
		}
	}
	return c.list
}
