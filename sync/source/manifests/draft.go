package manifests

import (
	"cmp"
	"fmt"
	"reflect"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"headgate/gateway/snapshot"
)

// draft is what can be read of an object whose manifest has a mistake. It keeps closed what the manifest protects (snapshot.Meta.Draft).
type draft struct {
	*object
	// text has no JSON unless reading that gives the draft again.
	text text
	// unplaced is set if its namespace cannot be read.
	unplaced bool
	// joined is what the snapshot has: base, the last good version, with the draft.
	base, joined snapshot.Object
	// renamed is the draft under a name of its own, once that was needed.
	renamed *draft
}

// draftSet has the drafts of all files.
type draftSet map[identity]*draft

// add takes nil, too. An object has one draft: a further one that may protect something counts as another object.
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

// draftRole is what a mistake does to an object of a kind, beyond keeping its last good version.
type draftRole uint8

const (
	harmless  draftRole = iota
	protects            // the draft closes what it protects, also without a good version
	restricts           // the draft narrows who may use the last good version
	admits              // the last good version admits nobody: the edit may have removed somebody
	closes              // the same for a policy: its routes are closed
	grants              // the object is left out, for the same reason
	encrypts            // the draft is served without a good version, or its Services would get plain text
	targets             // the policy of another product closes what the draft or the last good version targets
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
	if strings.Contains(kind, ".") { // this spares each EndpointSlice the look-up
		if k, _ := snapshot.KindNamed(kind); k.Foreign() {
			return targets
		}
	}
	return harmless
}

// meanwhile is the end of the message about a mistake in an object with a last good version.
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

// draftOf notes a document that cannot be read.
func (r *reading) draftOf(name string, d document) {
	if items := itemsOf(d); items != nil {
		for _, item := range items {
			r.draftOf(name, item)
			if n := len(r.drafts); n > 0 {
				r.drafts[n-1].text.json = nil // by itself it may be a good object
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

// readBroken takes drafts from the documents of a file that is not YAML. Nothing in it is served, also if it parses.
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

// draftsOver completes the drafts of a reading. before is the file's previous result, and served are its objects now.
func (r *reading) draftsOver(before parsed, served []*object) []*draft {
	drafts := r.drafts
	known := map[identity]bool{}
	for _, o := range r.objects[:len(r.texts)] {
		known[o.id] = true
	}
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
	for _, o := range r.unserved {
		if role := roleOf(o.id.kind); role != harmless && !known[o.id] && contents[o.id].content != o.sum.content {
			if policy, isPolicy := o.value.(*snapshot.BackendTLSPolicy); isPolicy {
				policy.Unreadable = true
			}
			drafts = append(drafts, &draft{object: o})
		}
		known[o.id] = true
	}
	// What is not recognised any more may still be in the file.
	for _, d := range before.drafts {
		if !known[d.id] && r.mayStillHave(d.id) {
			drafts = append(drafts, d)
			known[d.id] = true
		}
	}
	for _, o := range served {
		if role := roleOf(o.id.kind); !known[o.id] && (role == admits || role == closes || role == grants) {
			drafts = append(drafts, &draft{object: &object{id: o.id, value: copyOfObject(o.value)}})
		}
	}
	return drafts
}

// asDraftOf returns a second definition of an object as the draft of the first, or nil if they say the same. Either may be the newer one.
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

// join returns what the snapshot has of the object, or nil. base is its last good version, or nil. The pointer stays while both do.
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
