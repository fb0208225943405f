package manifests

import (
	"cmp"
	"fmt"
	"reflect"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"headgate/gateway/snapshot"
	"headgate/internal/shallow"
)

// draft is a best-effort reading of an invalid manifest. A draft is used to fail closed, not to route requests to backends.
// For example, someone adds authentication to an Ingress but makes a typo. Serving the last good version would leave the paths
// unprotected, so the draft is attached to that version (snapshot.Meta.Draft), and the paths that it protects reject requests.
type draft struct {
	*object
	// savedText is the invalid manifest as JSON. It is saved to disk, so that the draft can be rebuilt after a restart. savedText.json is nil
	// if saving would be dangerous, because the text on its own would pass as a valid object, and would then be served.
	savedText objectText
	// wasServed is set if the draft is a valid object that another file has taken over. Its text is in the file's saved copy.
	wasServed bool
	// unknownNamespace is true if the manifest's namespace is invalid.
	unknownNamespace bool
	// The method join combines the draft with a last good version. These fields cache its last argument and its last result.
	cachedLastGood, cachedResult snapshot.Object
	// renamed is a copy under a unique name, made if another draft has the same name.
	renamed *draft
}

type draftSet map[objectID]*draft

// An object can have only one draft. A second draft of an Ingress or route is added under another name, so that its paths fail closed too.
func (s draftSet) add(d *draft) {
	if d == nil {
		return
	}
	if s[d.id] == nil {
		s[d.id] = d
		return
	}
	s.addRenamed(d)
}

func (s draftSet) addRenamed(d *draft) {
	if roleOf(d.id.kind) != roleProtectsPaths {
		return
	}
	if d.renamed == nil {
		o := &object{id: d.id, value: shallow.Copy(d.value)}
		o.id.key.Name = fmt.Sprintf("%.200s-duplicate-%.4x", d.id.key.Name, d.sum.content)
		o.meta().Key = o.id.key
		d.renamed = &draft{object: o}
	}
	s[d.renamed.id] = d.renamed
}

// draftRole says how an object fails closed while its manifest is invalid.
type draftRole uint8

const (
	roleNone          draftRole = iota // The last good version is simply served.
	roleProtectsPaths                  // The draft's protected paths reject requests, even without a last good version.
	roleRestrictsUse                   // The last good version is served, but the draft's restrictions, such as source ranges, apply.
	roleCredentials                    // The last good version authenticates nobody, because the edit may have removed a user.
	roleEdgePolicy                     // The routes that use the policy reject requests.
	roleGrant                          // The object is dropped, because the edit may have revoked a permission.
	roleBackendTLS                     // Without a last good version the draft is used, so that backends get no plain text.
	roleForeignPolicy                  // For another product's policy: it applies to the targets of the draft and of the last good version.
)

func roleOf(kind string) draftRole {
	switch kind {
	case "Ingress", "HTTPRoute", "GRPCRoute":
		return roleProtectsPaths
	case "Gateway", "ListenerSet", "TLSRoute", "TCPRoute", "UDPRoute", "Service":
		return roleRestrictsUse
	case "Secret", "ConfigMap":
		return roleCredentials
	case snapshot.KindEdgePolicy:
		return roleEdgePolicy
	case "ReferenceGrant":
		return roleGrant
	case backendTLSPolicyKind:
		return roleBackendTLS
	}
	// The kinds of other products are registered as KIND.GROUP. Checking for the dot first avoids a lookup for every EndpointSlice.
	if strings.Contains(kind, ".") {
		if k, _ := snapshot.KindNamed(kind); k.Foreign() {
			return roleForeignPolicy
		}
	}
	return roleNone
}

func (r draftRole) messageSuffix() string {
	switch r {
	case roleGrant:
		return "; until then it grants nothing"
	case roleEdgePolicy:
		return "; until then its routes fail closed"
	case roleCredentials:
		return "; its last good version is still served, but not as a list of users or a client CA"
	default:
		return "; its last good version is still served"
	}
}

func (r *parseResult) addDraft(fileName string, doc document) {
	if items := guessListItems(doc); items != nil {
		draftsBeforeList := len(r.drafts)
		for _, item := range items {
			r.addDraft(fileName, item)
		}
		// Do not save an item's text. After a restart it would be parsed without its invalid list, and might pass as a valid object.
		for _, item := range r.drafts[draftsBeforeList:] {
			item.savedText.json = nil
		}
		return
	}
	value, kind := guessObject(doc)
	if value == nil {
		return
	}
	meta := value.Metadata()
	meta.Namespace = strings.ToLower(cmp.Or(meta.Namespace, "default"))
	meta.Name = strings.ToLower(meta.Name)
	if len(validation.IsDNS1123Subdomain(meta.Name)) > 0 {
		meta.Name = fmt.Sprintf("unnamed-%.4x", checksumOf(doc).content) // the first four bytes of the document's hash
	}
	unknownNamespace := len(validation.IsDNS1123Label(meta.Namespace)) > 0
	if unknownNamespace {
		meta.Namespace = "default"
	}
	meta.UID = ""
	meta.ResourceVersion = ""
	meta.Origin = formatOrigin(fileName, doc.line)
	o := &object{id: objectID{kind, meta.Key}, value: value, sum: checksumOf(doc)}
	r.drafts = append(r.drafts, &draft{object: o, savedText: objectText{o.id, doc.line, doc.json}, unknownNamespace: unknownNamespace})
}

// readFileWithSyntaxError collects drafts from a file with a syntax error. Even its valid documents are not served, but only
// recorded in r.unserved.
func (r *parseResult) readFileWithSyntaxError(name string, documents []document) {
	var fromBrokenFile parseResult
	for _, d := range documents {
		if d.salvaged {
			fromBrokenFile.addDraft(name, d)
		} else {
			fromBrokenFile.addDocument(name, d, header{})
		}
	}
	// Leave out the texts of the drafts, so that they are not saved. A repaired text could pass as a valid object after a restart.
	for _, d := range fromBrokenFile.drafts {
		r.drafts = append(r.drafts, &draft{object: d.object, unknownNamespace: d.unknownNamespace})
	}
	r.unserved = fromBrokenFile.objects
}

// mergeDrafts returns all drafts of the file. They come from four sources:
//  1. The invalid documents, whose drafts are already in r.drafts.
//  2. Valid documents that have changed, but are not served because of a syntax error elsewhere in the file.
//  3. Earlier drafts whose documents can no longer be recognized.
//  4. Served objects that grant access, and whose documents can no longer be recognized.
//
// r is the result of parsing the file's current content, and before is the result for its previous content. served lists the file's objects
// that are in effect, including last good versions.
func (r *parseResult) mergeDrafts(before parsed, served []*object) []*draft {
	drafts := r.drafts
	handled := map[objectID]bool{} // the objects that already have a draft, or need none
	// A valid object needs no draft. r.objects lists the valid objects first, followed by the last good versions of invalid ones.
	validCount := len(r.texts) // Only a valid object has an entry in r.texts.
	validObjects := r.objects[:validCount]
	for _, o := range validObjects {
		handled[o.id] = true
	}
	// Source 1: the drafts of the invalid documents.
	for _, d := range drafts {
		if d.unknownNamespace {
			d.inheritNamespace(before.objects)
		}
		handled[d.id] = true
	}
	servedSums := map[objectID]checksum{}
	for _, o := range served {
		servedSums[o.id] = o.sum
	}
	// Source 2: r.unserved holds the valid documents of a file with a syntax error.
	for _, o := range r.unserved {
		differsFromServed := servedSums[o.id].content != o.sum.content
		canFailClosed := roleOf(o.id.kind) != roleNone
		if differsFromServed && canFailClosed && !handled[o.id] {
			if policy, isPolicy := o.value.(*snapshot.BackendTLSPolicy); isPolicy {
				policy.Unreadable = true // makes the Services that the policy targets fail closed
			}
			drafts = append(drafts, &draft{object: o})
		}
		handled[o.id] = true
	}
	// Source 3: suppose that one edit has produced a draft, and a second edit garbles the document so badly that its name is unreadable.
	// The object may still be in the file, so keep its earlier draft.
	for _, d := range before.drafts {
		if !handled[d.id] && r.mayStillHave(d.id) {
			drafts = append(drafts, d)
			handled[d.id] = true
		}
	}
	// Source 4: an object that grants access, such as a Secret with passwords, must fail closed, because the edit may have removed a user.
	// It does so as soon as it has a draft, whatever the draft contains. So a copy of the object will do.
	for _, o := range served {
		role := roleOf(o.id.kind)
		grantsAccess := role == roleCredentials || role == roleEdgePolicy || role == roleGrant
		if grantsAccess && !handled[o.id] {
			drafts = append(drafts, &draft{object: &object{id: o.id, value: shallow.Copy(o.value)}})
		}
	}
	return drafts
}

func (d *draft) inheritNamespace(earlier []*object) {
	for _, o := range earlier {
		if o.id.kind == d.id.kind && o.id.key.Name == d.id.key.Name {
			d.id = o.id
			d.meta().Key = o.id.key
		}
	}
}

// asDraftOf turns o, the second definition of an object, into a draft for the first definition. For example, two files define the Ingress
// "shop". Only the first is served, but the second may add a login, so its paths must fail closed.
func (o *object) asDraftOf(first snapshot.Object) *draft {
	if !o.mayRestrictMoreThan(first) {
		return nil
	}
	o.duplicate = cmp.Or(o.duplicate, &draft{object: o}) // cached, so that every call returns the same draft
	return o.duplicate
}

func (o *object) mayRestrictMoreThan(other snapshot.Object) bool {
	withoutMeta := func(o snapshot.Object) snapshot.Object {
		o = shallow.Copy(o)
		*o.Metadata() = snapshot.Meta{}
		return o
	}
	return roleOf(o.id.kind) != roleNone && !reflect.DeepEqual(withoutMeta(o.value), withoutMeta(other))
}

// join combines the draft with the last good version, which may be nil. It returns the object for the snapshot, or nil for none.
// Repeated calls with the same argument return the same pointer, because a new pointer would make the object look changed.
func (d *draft) join(lastGood snapshot.Object) snapshot.Object {
	role := roleOf(d.id.kind)
	if role == roleGrant {
		return nil
	}
	if role == roleBackendTLS {
		return cmp.Or(lastGood, d.value)
	}
	hasEffectAlone := role == roleProtectsPaths || role == roleForeignPolicy
	if lastGood == nil && !hasEffectAlone {
		return nil
	}
	if isCached := d.cachedResult != nil && d.cachedLastGood == lastGood; isCached {
		return d.cachedResult
	}
	d.cachedLastGood = lastGood
	if role == roleForeignPolicy {
		d.cachedResult = withTargetsOf(lastGood, d.value)
	} else {
		d.cachedResult = d.attachTo(lastGood)
	}
	return d.cachedResult
}

// If there is no last good version, the draft takes its place. Its Meta.Draft then points to itself, which tells readers of the snapshot
// that the object has never been valid.
func (d *draft) attachTo(lastGood snapshot.Object) snapshot.Object {
	draftCopy := shallow.Copy(d.value)
	if lastGood == nil {
		draftCopy.Metadata().Draft = draftCopy
		return draftCopy
	}
	draftCopy.Metadata().Created = lastGood.Metadata().Created // Age decides conflicts, and an edit does not make an object younger.
	withDraft := shallow.Copy(lastGood)
	withDraft.Metadata().Draft = draftCopy
	return withDraft
}
