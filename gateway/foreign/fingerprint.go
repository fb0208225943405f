package foreign

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// Unchecked is the fingerprint that matches any access rules, even those that cannot be read.
const Unchecked = "unchecked"

// maxChainMembers bounds the length of a fingerprint. A longer chain cannot be confirmed, except with Unchecked.
const maxChainMembers = 32

// Objects holds the policies and filters of other products at one moment. It is never changed.
type Objects struct {
	lists  map[string][]*snapshot.ForeignPolicy
	unread []snapshot.Unread
	// byKey may have two objects for a key, because Traefik 2 serves its kinds in two API groups.
	byKey map[claim.Key][]*snapshot.ForeignPolicy
	// byTraefikName maps a kind and a name such as "shop-auth" to the objects that Traefik knows by that name.
	byTraefikName map[[2]string][]claim.Key
}

// NewObjects indexes the foreign objects of a snapshot.
func NewObjects(s *snapshot.Snapshot) *Objects {
	o := &Objects{
		lists: s.ForeignPolicies, unread: s.Unread,
		byKey: map[claim.Key][]*snapshot.ForeignPolicy{}, byTraefikName: map[[2]string][]claim.Key{},
	}
	for _, kind := range slices.Sorted(maps.Keys(s.ForeignPolicies)) {
		for _, p := range s.ForeignPolicies[kind] {
			key := claim.Key{Kind: p.Kind, Key: p.Key}
			o.byKey[key] = append(o.byKey[key], p)
			if p.Kind == snapshot.KindMiddleware || p.Kind == snapshot.KindTLSOption {
				name := [2]string{p.Kind, traefikName(p.Key)}
				o.byTraefikName[name] = append(o.byTraefikName[name], key)
			}
		}
	}
	return o
}

// ReadSnapshot reads the foreign objects, Ingresses, Gateways and routes among decoded manifests, which need their metadata.namespace.
// It leaves out the manifests that cannot be read.
func ReadSnapshot(manifests []map[string]any) *snapshot.Snapshot {
	byKind := map[string]map[snapshot.Key]snapshot.Object{}
	for _, manifest := range manifests {
		kind, found := kindOfManifest(manifest)
		if !found {
			continue
		}
		object, err := decode(kind, manifest)
		if err != nil {
			continue
		}
		if !kind.Namespaced {
			object.Metadata().Namespace = ""
		}
		if byKind[kind.Name] == nil {
			byKind[kind.Name] = map[snapshot.Key]snapshot.Object{}
		}
		byKind[kind.Name][object.Metadata().Key] = object
	}
	s := &snapshot.Snapshot{}
	for _, kind := range snapshot.Kinds() {
		kind.Patch(s, byKind[kind.Name])
	}
	return s
}

func kindOfManifest(manifest map[string]any) (snapshot.Kind, bool) {
	apiVersion, _ := manifest["apiVersion"].(string)
	name, _ := manifest["kind"].(string)
	if kind, found := snapshot.ForeignFilterKind(apiVersion, name); found {
		return kind, true
	}
	if kind, found := snapshot.KindNamed(name); found && isStandardOriginal(name) {
		return kind, strings.HasPrefix(apiVersion, kind.Group+"/")
	}
	return snapshot.ForeignKind(apiVersion, name)
}

func decode(kind snapshot.Kind, manifest map[string]any) (snapshot.Object, error) {
	text, err := json.Marshal(manifest)
	if err != nil {
		return nil, err
	}
	return kind.DecodeFromCluster(text)
}

// Update returns the objects of a newer snapshot, and whether they differ. The receiver may be nil.
func (o *Objects) Update(s *snapshot.Snapshot) (next *Objects, changed bool) {
	if o != nil && slices.Equal(o.unread, s.Unread) && maps.EqualFunc(o.lists, s.ForeignPolicies, slices.Equal) {
		return o, false
	}
	return NewObjects(s), true
}

// Fingerprint identifies the access rules of an object such as "Middleware/shop/auth". It is Unchecked for an object that is not there.
//
// A chain has one part for itself and one for each member, joined by dots. With separate parts, Verify can tell a member that was
// deleted, as all are when the old product is uninstalled, from one that was changed.
func (o *Objects) Fingerprint(object string) string {
	return cmp.Or(strings.Join(o.parts(claim.ParseTarget(object).Object), "."), Unchecked)
}

// AnnotationFingerprint identifies the value of an annotation. The namespace counts, because a value may name a Secret.
func AnnotationFingerprint(namespace, name, value string) string {
	return shortHash(namespace, name, strings.TrimSpace(value))
}

// shortHash begins with a letter, so that YAML never reads it as a number.
func shortHash(texts ...string) string {
	sum := sha256.Sum256([]byte(strings.Join(texts, "\x00")))
	return "f" + hex.EncodeToString(sum[:8])[1:]
}

// parts hashes an object and all members of its chains. It returns nil if the object does not exist.
func (o *Objects) parts(object claim.Key) []string {
	if object.Kind == snapshot.KindIngressRoute {
		return hashesOf(o.rulesOfIngressRoute(object))
	}
	var parts []string
	queue := []claim.Key{object}
	for i := 0; i < len(queue) && i <= maxChainMembers+1; i++ {
		for _, p := range o.byKey[queue[i]] {
			parts = appendNew(parts, shortHash(queue[i].String(), p.Digest))
			for _, member := range p.Members {
				queue = appendNew(queue, o.traefikObjectsNamed(snapshot.KindMiddleware, member, p.Namespace)...)
			}
		}
	}
	return parts
}

// traefikObjectsNamed resolves a reference that a chain or an IngressRoute of the namespace has. The objects need not exist.
func (o *Objects) traefikObjectsNamed(kind string, ref snapshot.Key, namespace string) []claim.Key {
	if name, found := strings.CutSuffix(ref.Name, traefikCRDs); found {
		if objects := o.byTraefikName[[2]string{kind, normalizeForTraefik(name)}]; len(objects) > 0 {
			return objects
		}
	}
	ref.Namespace = cmp.Or(ref.Namespace, namespace)
	return []claim.Key{{Kind: kind, Key: ref}}
}

func appendNew[T comparable](list []T, more ...T) []T {
	for _, one := range more {
		if !slices.Contains(list, one) {
			list = append(list, one)
		}
	}
	return list
}

// Verify returns "" if the objects still have the access rules that were confirmed. Otherwise it says what is wrong, and what to write.
// A deleted object passes: its replacement stays in force after the old product has been uninstalled.
func (o *Objects) Verify(confirmed claim.Fingerprints) string {
	for _, r := range confirmed.List() {
		if why := o.verify(r); why != "" {
			return why
		}
	}
	return ""
}

func (o *Objects) verify(r claim.Replaced) string {
	if r.Fingerprint == Unchecked {
		return ""
	}
	name := claim.Target{Object: r.Object}.String()
	if why := o.whyUnreadable(r.Object); why != "" {
		return fmt.Sprintf("%s cannot be read (%s); apply the output of 'headgate rbac', or write fingerprint: %s for it in headgate.yaml",
			name, why, Unchecked)
	}
	parts := o.parts(r.Object)
	confirmed := strings.Split(r.Fingerprint, ".")
	switch {
	case len(parts) > maxChainMembers+1 && r.Object.Kind != snapshot.KindIngressRoute:
		return fmt.Sprintf("%s has more than %d members; write fingerprint: %s for it in headgate.yaml", name, maxChainMembers, Unchecked)
	case r.Fingerprint == "":
		return fmt.Sprintf("the replacement of %s is not confirmed; write fingerprint: %s for it in headgate.yaml",
			name, o.Fingerprint(name))
	case slices.ContainsFunc(parts, func(part string) bool { return !slices.Contains(confirmed, part) }):
		return fmt.Sprintf("the access rules of %s have changed; update the EdgePolicy that replaces it, then write fingerprint: %s "+
			"for it in headgate.yaml", name, o.Fingerprint(name))
	}
	return ""
}

// whyUnreadable returns "" if the snapshot tells whether an object exists. When the API server merely fails, the version that was
// read last counts, so that an outage of the control plane closes nothing.
func (o *Objects) whyUnreadable(object claim.Key) string {
	for _, u := range o.unread {
		if !strings.HasPrefix(u.Kind, object.Kind+".") {
			continue
		}
		if u.Cause == snapshot.Forbidden || u.Cause == snapshot.Failed && o.byKey[object] == nil {
			return u.Message
		}
	}
	return ""
}

// Readable reports whether headgate can read an object at all. It cannot read other kinds, nor "Middleware/auth@file".
func Readable(object claim.Key) bool {
	return !strings.Contains(object.Name, "@") && slices.ContainsFunc(snapshot.Kinds(), func(k snapshot.Kind) bool {
		return k.Foreign() && k.BareName() == object.Kind
	})
}
