package manifests

import (
	"cmp"
	"fmt"
	"reflect"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"headgate/gateway/snapshot"
)

// draft is a best-effort reading of an invalid manifest. A draft is used to fail closed, not to route requests to backends.
// For example, someone adds authentication to an Ingress but makes a typo. Serving the last good version would leave the paths
// unprotected, so the draft is attached to that version (snapshot.Meta.Draft), and the paths that it protects reject requests.
type draft struct {
	*object
	// text is saved across restarts. Its JSON is nil unless parsing it would produce this draft again.
	text text
	// unknownNamespace is true if the manifest's namespace is invalid.
	unplaced bool
	// base and joined cache the argument and the result of the last call to join.
	base, joined snapshot.Object
	// renamed is a copy under a unique name, made if another draft has the same name.
	renamed *draft
}

// draftSet has the drafts of all files.
type draftSet map[identity]*draft

// add adds a draft, and ignores nil. An object can have only one draft. A second draft of an Ingress or route is added under another
// name, so that its paths fail closed too.
func (s draftSet) add(d *draft) {
	switch {
	case d == nil:
	case s[d.id] == nil:
		s[d.id] = d
	case roleOf(d.id.kind) == protects:
		if d.renamed == nil {
			o := &object{id: d.id, value: copyOfObject(d.value)}
			o.id.key.Name = fmt.Sprintf("%.200s-duplicate-%.4x", d.id.key.Name, d.sum.content)
			o.meta().Key, d.renamed = o.id.key, &draft{object: o}
		}
		s[d.renamed.id] = d.renamed
	}
}

// draftRole says how a kind fails closed while its manifest is invalid.
type draftRole uint8

const (
	harmless  draftRole = iota // The last good version is simply served.
	protects                   // The draft's protected paths reject requests, even without a last good version.
	restricts                  // The draft narrows who may use the last good version.
	admits                     // The last good version authenticates nobody, because the edit may have removed a user.
	closes                     // The routes that use the policy reject requests.
	grants                     // The object is dropped, because the edit may have revoked a permission.
	encrypts                   // Without a last good version the draft is used, so that backends get no plain text.
	targets                    // Another product's policy applies to the targets of both versions.
)

func roleOf(kind string) draftRole {
	switch kind {
	case "Ingress", "HTTPRoute", "GRPCRoute":
		return protects
	case "Gateway", "ListenerSet", "TLSRoute", "TCPRoute", "UDPRoute", "Service":
		return restricts
	case "Secret", "ConfigMap":
		return admits
	case snapshot.KindEdgePolicy:
		return closes
	case "ReferenceGrant":
		return grants
	case policyKind:
		return encrypts
	}
	// The kinds of other products have a dot in their name. Checking that first avoids a lookup for every EndpointSlice.
	if strings.Contains(kind, ".") {
		if k, _ := snapshot.KindNamed(kind); k.Foreign() {
			return targets
		}
	}
	return harmless
}

// messageSuffix returns the end of the error message for an invalid object that has a last good version.
func (r draftRole) meanwhile() string {
	switch r {
	case grants:
		return "; until then it grants nothing"
	case closes:
		return "; until then its routes are closed"
	case admits:
		return "; its last good version is still served, but not as a list of users or a client CA"
	default:
		return "; its last good version is still served"
	}
}

// addDraft adds a draft for an invalid document, or one for each item if the document is a list.
func (r *reading) draftOf(name string, d document) {
	if items := itemsOf(d); items != nil {
		for _, item := range items {
			r.draftOf(name, item)
			if n := len(r.drafts); n > 0 {
				r.drafts[n-1].text.json = nil // Do not save the item: outside its invalid list, it might parse as a valid object.
			}
		}
		return
	}
	value, kind := guess(d)
	if value == nil {
		return
	}
	m := value.Metadata()
	m.Namespace = strings.ToLower(cmp.Or(m.Namespace, "default"))
	m.Name = strings.ToLower(m.Name)
	if len(validation.IsDNS1123Subdomain(m.Name)) > 0 {
		m.Name = fmt.Sprintf("unnamed-%.4x", sum(d).content)
	}
	unplaced := len(validation.IsDNS1123Label(m.Namespace)) > 0
	if unplaced {
		m.Namespace = "default"
	}
	m.UID, m.ResourceVersion, m.Origin = "", "", at(name, d.line)
	o := &object{id: identity{kind, m.Key}, value: value, sum: sum(d)}
	r.drafts = append(r.drafts, &draft{object: o, text: text{o.id, d.line, d.json}, unplaced: unplaced})
}

// readBroken collects drafts from a file with a syntax error. Even its valid documents are not served, but only recorded in r.unserved.
func (r *reading) readBroken(name string, documents []document) {
	var rest reading
	for _, d := range documents {
		if d.salvaged {
			rest.draftOf(name, d)
		} else {
			rest.document(name, d, header{})
		}
	}
	for _, d := range rest.drafts {
		r.drafts = append(r.drafts, &draft{object: d.object, unplaced: d.unplaced})
	}
	r.unserved = rest.objects
}

// mergeDrafts returns all drafts of the file. before is the result for its previous content, and served are the objects now served for it.
func (r *reading) draftsOver(before parsed, served []*object) []*draft {
	drafts := r.drafts
	known := map[identity]bool{}
	for _, o := range r.objects[:len(r.texts)] {
		known[o.id] = true
	}
	// A draft with an invalid namespace takes the namespace of an earlier object with the same kind and name.
	for _, d := range drafts {
		for i := 0; d.unplaced && i < len(before.objects); i++ {
			if was := before.objects[i].id; was.kind == d.id.kind && was.key.Name == d.id.key.Name {
				d.id, d.meta().Key = was, was.key
			}
		}
		known[d.id] = true
	}
	contents := map[identity]checksum{}
	for _, o := range served {
		contents[o.id] = o.sum
	}
	// A valid document in a broken file becomes a draft if it differs from the served version.
	for _, o := range r.unserved {
		if role := roleOf(o.id.kind); role != harmless && !known[o.id] && contents[o.id].content != o.sum.content {
			if policy, isPolicy := o.value.(*snapshot.BackendTLSPolicy); isPolicy {
				policy.Unreadable = true
			}
			drafts = append(drafts, &draft{object: o})
		}
		known[o.id] = true
	}
	// Keep an earlier draft if its object may still be in the file, although it can no longer be recognized.
	for _, d := range before.drafts {
		if !known[d.id] && r.mayStillHave(d.id) {
			drafts = append(drafts, d)
			known[d.id] = true
		}
	}
	// An object that grants access and can no longer be found in the file gets a draft too, so that it fails closed.
	for _, o := range served {
		if role := roleOf(o.id.kind); !known[o.id] && (role == admits || role == closes || role == grants) {
			drafts = append(drafts, &draft{object: &object{id: o.id, value: copyOfObject(o.value)}})
		}
	}
	return drafts
}

// asDraftOf handles an object that is defined twice, where either definition may be the newer one. It returns o as a draft of the
// first definition, or nil if both are equal or the kind needs no drafts.
func (o *object) asDraftOf(first snapshot.Object) *draft {
	bare := func(o snapshot.Object) snapshot.Object {
		o = copyOfObject(o)
		*o.Metadata() = snapshot.Meta{}
		return o
	}
	if roleOf(o.id.kind) == harmless || reflect.DeepEqual(bare(o.value), bare(first)) {
		return nil
	}
	o.duplicate = cmp.Or(o.duplicate, &draft{object: o})
	return o.duplicate
}

// join combines the draft with the last good version base, which may be nil. It returns the object for the snapshot, or nil for none.
// The same base gives the same pointer, so that the object does not look changed.
func (d *draft) join(base snapshot.Object) snapshot.Object {
	switch role := roleOf(d.id.kind); {
	case role == grants, base == nil && role != protects && role != encrypts && role != targets:
		return nil
	case role == encrypts:
		return cmp.Or(base, d.value)
	case d.joined != nil && d.base == base:
		return d.joined
	case role == targets:
		d.base, d.joined = base, withTargetsOf(base, d.value)
		return d.joined
	}
	newest := copyOfObject(d.value)
	if d.base, d.joined = base, newest; base != nil {
		d.joined = copyOfObject(base)
		newest.Metadata().Created = base.Metadata().Created
	}
	d.joined.Metadata().Draft = newest
	return d.joined
}

func copyOfObject(o snapshot.Object) snapshot.Object {
	other := reflect.New(reflect.TypeOf(o).Elem())
	other.Elem().Set(reflect.ValueOf(o).Elem())
	return other.Interface().(snapshot.Object)
}
