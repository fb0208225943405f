package manifests

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	kjson "sigs.k8s.io/json"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/internal/textfile"
)

type objectID struct {
	kind string
	key  snapshot.Key
}

type object struct {
	id    objectID
	value snapshot.Object
	sum   checksum
	// duplicate caches the draft (see parseResult) that stands for this object, if the object is a second, differing definition of the same
	// name.
	duplicate *draft
}

// checksum shows whether an object's content or position in its file has changed.
type checksum struct {
	line    int
	content [sha256.Size]byte
}

type parseResult struct {
	parsed
	hasSyntaxError     bool         // If it is set, none of the new content's objects is served.
	invalid            []objectID   // the objects that are present but invalid
	hasUnnamedObject   bool         // some object has no readable name
	namesOfUnknownKind []string     // the names of objects whose kind or apiVersion is missing or wrong
	texts              []objectText // the JSON of the valid objects
	unserved           []*object    // the valid objects of a file with a syntax error; they can only become drafts
	// defaultNamespace is used for objects without a namespace. "" means "default".
	defaultNamespace string
}

func parse(name string, content []byte) *parseResult { return parseIn("", name, content) }

func parseIn(namespace, name string, content []byte) *parseResult {
	r := &parseResult{defaultNamespace: namespace}
	documents, err := parseDocuments(name, content)
	if err != nil {
		r.hasSyntaxError = true
		r.faults = []snapshot.Fault{{Origin: formatOrigin(name, 1), Message: err.Error()}}
		if syntax, ok := errors.AsType[*syntaxError](err); ok {
			r.faults[0].Origin = formatOrigin(name, syntax.line)
		}
		r.readFileWithSyntaxError(name, documents)
		return r
	}
	for _, d := range documents {
		r.addDocument(name, d, header{})
	}
	return r
}

// isEmpty is also true for a file that has only white space, comments, separators or a List without items.
func (r *parseResult) isEmpty() bool {
	return len(r.objects)+len(r.drafts)+len(r.faults)+len(r.ignored) == 0
}

func formatOrigin(name string, line int) string { return fmt.Sprintf("%s:%d", name, line) }

// mergeWith combines the result with what was kept of the file's previous content, and returns what to serve. An invalid object keeps its
// last good version. An unchanged object keeps its pointer, because snapshots are compared by pointer.
func (r *parseResult) mergeWith(before parsed) parsed {
	if r.hasSyntaxError {
		for i := range r.faults {
			if len(before.objects) > 0 {
				r.faults[i].Message += "; the objects the file last held are still served"
				r.faults[i].KeepsLastGood = true
			}
		}
		// Keep serving the previous objects. The drafts still come from the new content, so that its access control fails closed.
		return parsed{objects: before.objects, drafts: r.mergeDrafts(before, before.objects), faults: r.faults, ignored: before.ignored}
	}
	previousByID := map[objectID]*object{}
	for _, o := range before.objects {
		if previousByID[o.id] == nil { // If the file defined an object twice, the first definition counts.
			previousByID[o.id] = o
		}
	}
	present := map[objectID]bool{}
	for i, o := range r.objects {
		if previous := previousByID[o.id]; previous != nil && previous.sum == o.sum {
			r.objects[i] = previous
		}
		present[o.id] = true
	}
	for _, o := range before.objects {
		if present[o.id] || !r.mayStillHave(o.id) {
			continue
		}
		present[o.id] = true
		r.objects = append(r.objects, o)
		r.noteLastGoodInFaults(o.id)
	}
	r.drafts = r.mergeDrafts(before, r.objects)
	return r.parsed
}

func (r *parseResult) noteLastGoodInFaults(id objectID) {
	role := roleOf(id.kind)
	// An invalid ReferenceGrant (roleGrant) grants nothing, and an invalid EdgePolicy closes its routes. Their last good versions are
	// therefore not served.
	lastGoodIsServed := role != roleGrant && role != roleEdgePolicy
	for i := range r.faults {
		f := &r.faults[i]
		if f.Kind == id.kind && f.Key == id.key && !f.Warning {
			f.Message += role.messageSuffix()
			f.KeepsLastGood = lastGoodIsServed
		}
	}
}

// mayStillHave reports whether an object from the file's previous content may still be in the file, as an invalid document. If so, the
// object does not count as deleted.
func (r *parseResult) mayStillHave(id objectID) bool {
	return r.hasSyntaxError || r.hasUnnamedObject || slices.Contains(r.invalid, id) || slices.Contains(r.namesOfUnknownKind, id.key.Name)
}

// noteUnknownKind records a document with a missing or wrong kind or apiVersion. It could be any object with the same name.
func (r *parseResult) noteUnknownKind(d document, h header) {
	if h.Metadata.Name == "" || guessListItems(d) != nil { // a document that looks like a list could contain objects of any name
		r.hasUnnamedObject = true
		return
	}
	r.namesOfUnknownKind = append(r.namesOfUnknownKind, strings.ToLower(h.Metadata.Name))
}

// header holds the fields that identify an object. The items of a typed list, such as an IngressList, may omit apiVersion and kind.
type header struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   struct {
		Name      string `json:"name"`
		Namespace string `json:"namespace"`
	} `json:"metadata"`
}

// For an item of a typed list, listDefaults supplies apiVersion and kind.
func (r *parseResult) addDocument(fileName string, d document, listDefaults header) {
	var h header
	if err := kjson.UnmarshalCaseSensitivePreserveInts(d.json, &h); err != nil {
		r.hasUnnamedObject = true
		r.addFault(fileName, d, objectID{kind: h.Kind}, findingForHeaderError(d.json, err))
		r.addDraft(fileName, d)
		return
	}
	lacksType := h.APIVersion == "" || h.Kind == ""
	inTypedList := listDefaults != header{}
	if lacksType && inTypedList {
		h.APIVersion = cmp.Or(h.APIVersion, listDefaults.APIVersion)
		h.Kind = cmp.Or(h.Kind, listDefaults.Kind)
		d.json = withTypeMeta(d.json, h)
	}
	if h.Kind == "" || h.APIVersion == "" {
		r.noteUnknownKind(d, h)
		r.addFault(fileName, d, objectID{}, finding{
			text: "apiVersion or kind is missing: write, for example, apiVersion: networking.k8s.io/v1 and kind: Ingress",
		})
		r.addDraft(fileName, d)
		return
	}
	if itemKind, ok := strings.CutSuffix(h.Kind, "List"); ok && isList(d) {
		r.addListItems(fileName, d, h, itemKind)
		return
	}
	k, problem := kindOf(h.APIVersion, h.Kind)
	if h.Kind == "List" && guessListItems(d) != nil { // the objects are in another field, such as a misspelled "item"
		problem = "the list has no field items: write its objects there"
	}
	switch {
	case problem != "":
		r.noteUnknownKind(d, h)
		r.addFault(fileName, d, objectID{kind: h.Kind, key: snapshot.Key{Namespace: h.Metadata.Namespace, Name: h.Metadata.Name}},
			finding{text: problem})
		r.addDraft(fileName, d)
	case k == nil:
		r.ignored.add(kindCount{h.Kind: 1})
	default:
		r.addObject(fileName, d, h, k)
	}
}

func withTypeMeta(raw []byte, h header) []byte {
	fields := map[string]any{}
	if err := kjson.UnmarshalCaseSensitivePreserveInts(raw, &fields); err != nil {
		return raw
	}
	fields["apiVersion"], fields["kind"] = h.APIVersion, h.Kind
	whole, err := json.Marshal(fields)
	if err != nil {
		return raw
	}
	return whole
}

// findingForHeaderError explains why a document's header cannot be decoded. The usual cause is a name such as off or 123, which YAML
// reads as a boolean or a number.
func findingForHeaderError(raw []byte, err error) finding {
	if !bytes.HasPrefix(bytes.TrimSpace(raw), []byte("{")) {
		return finding{text: "this is not a Kubernetes object: write a mapping with apiVersion, kind and metadata"}
	}
	return findingForDecodeError(err)
}

func isList(d document) bool {
	var list struct {
		Items *json.RawMessage `json:"items"`
	}
	return kjson.UnmarshalCaseSensitivePreserveInts(d.json, &list) == nil && list.Items != nil
}

// itemKind is "Ingress" for an IngressList, and "" for a plain List.
func (r *parseResult) addListItems(fileName string, d document, h header, itemKind string) {
	var list struct {
		Items []json.RawMessage `json:"items"`
	}
	if err := kjson.UnmarshalCaseSensitivePreserveInts(d.json, &list); err != nil {
		r.hasUnnamedObject = true
		r.addFault(fileName, d, objectID{kind: h.Kind}, finding{field: "items", text: "must be a list of objects"})
		return
	}
	listDefaults := header{}
	if itemKind != "" {
		listDefaults.APIVersion = h.APIVersion
		listDefaults.Kind = itemKind
	}
	for i, raw := range list.Items {
		r.addDocument(fileName, d.item(i, raw), listDefaults)
	}
}

func (r *parseResult) addObject(fileName string, d document, h header, k *kind) {
	id := objectID{kind: k.Name, key: snapshot.Key{Name: h.Metadata.Name}}
	if k.Namespaced {
		id.key.Namespace = cmp.Or(h.Metadata.Namespace, r.defaultNamespace, "default")
	}
	value, findings := k.read(d.json)
	findings = append(findings, checkName(h, k)...)
	if len(findings) > 0 {
		r.invalid = append(r.invalid, id)
		if h.Metadata.Name == "" {
			r.hasUnnamedObject = true
		}
		for _, f := range findings {
			r.addFault(fileName, d, id, f)
		}
		r.addDraft(fileName, d)
		return
	}
	if value == nil { // The object is valid, but headgate has no use for it.
		return
	}
	// The policies of other gateway products (Foreign) may have any version. Which versions of Gateway API a cluster serves depends on
	// its CRDs, so only the one with other fields is reported.
	mayBeServed := k.Foreign() || k.Group == snapshot.GatewayGroup && renamedFields(value) == ""
	if h.APIVersion != k.APIVersion() && !mayBeServed {
		r.faults = append(r.faults, snapshot.Fault{Origin: formatOrigin(fileName, d.line), Kind: id.kind, Key: id.key, Warning: true,
			Message: h.APIVersion + " is an old version that no cluster serves any more; it was converted: write apiVersion: " + k.APIVersion() +
				renamedFields(value)})
	}
	o := &object{id: id, value: value, sum: checksumOf(d)}
	meta := o.meta()
	meta.Key = id.key
	meta.Origin = formatOrigin(fileName, d.line)
	// Clear the UID and resourceVersion, which only make sense in a cluster. A UID would, for example, cause Events to be written.
	meta.UID = ""
	meta.ResourceVersion = ""
	if slice, ok := value.(*snapshot.EndpointSlice); ok {
		slice.Service.Namespace = id.key.Namespace // the namespace may have been left out of the manifest
	}
	r.objects = append(r.objects, o)
	r.texts = append(r.texts, objectText{id, d.line, d.json})
}

func checksumOf(d document) checksum { return checksum{d.line, sha256.Sum256(d.json)} }

// finding is one mistake in a document. field is "" if the mistake concerns the whole object.
type finding struct {
	field, text string
}

// typeErrorSeparator joins two facts in the field of a finding about a wrong type, as in "spec.ports.port\x00string". The JSON decoder
// reports the path without list indexes, so the path alone does not say which port is wrong. The offending JSON type lets addFault find
// the right line.
const typeErrorSeparator = "\x00"

func (r *parseResult) addFault(fileName string, d document, id objectID, f finding) {
	line := d.line
	text := f.text
	field, jsonType, isTypeError := strings.Cut(f.field, typeErrorSeparator)
	switch {
	case isTypeError:
		line = d.lineOfTypeError(field, jsonType)
	case field != "":
		line = d.lineOf(field)
	}
	if id.kind == "Secret" && text == noSuchField {
		// Do not print the unknown field's name, because it could be part of a secret value.
		field = ""
		text = "this line has a field that a Secret does not have: correct its spelling (capitals count) or its indentation"
	}
	if field != "" {
		text = field + ": " + text
	}
	r.faults = append(r.faults, snapshot.Fault{Origin: formatOrigin(fileName, line), Kind: id.kind, Key: id.key, Message: text})
}

const noSuchField = "there is no such field: correct its spelling (capitals count) or remove it"

// decodeStrict decodes JSON as the API server does with fieldValidation=Strict.
func decodeStrict(raw []byte, into any) []finding {
	unknown, err := snapshot.DecodeStrictly(raw, into)
	if err != nil {
		return []finding{findingForDecodeError(err)}
	}
	var findings []finding
	for _, e := range unknown {
		var field kjson.FieldError
		if !errors.As(e, &field) {
			findings = append(findings, finding{text: textfile.ValueError(e)})
			continue
		}
		text := noSuchField
		if strings.HasPrefix(e.Error(), "duplicate") {
			text = "is given twice: remove one"
		}
		findings = append(findings, finding{field.FieldPath(), text})
	}
	return findings
}

// decodeLenient is for custom resources, whose Go types have only the fields that headgate uses.
func decodeLenient(raw []byte, into any) []finding {
	if err := kjson.UnmarshalCaseSensitivePreserveInts(raw, into); err != nil {
		return []finding{findingForDecodeError(err)}
	}
	return nil
}

// goStructName matches a Go struct's name in a field path, such as "CommonRouteSpec." in "spec.CommonRouteSpec.parentRefs".
var goStructName = lazyregexp.New(`\b[A-Z]\w*\.`)

func findingForDecodeError(err error) finding {
	var mismatch *json.UnmarshalTypeError
	if !errors.As(err, &mismatch) {
		return finding{text: textfile.ValueError(err)}
	}
	want := describeType(mismatch.Type)
	// The decoder includes the names of embedded Go structs in the path.
	mismatch.Field = goStructName.ReplaceAllString(mismatch.Field, "")
	fieldAndType := mismatch.Field + typeErrorSeparator + mismatch.Value
	if strings.HasPrefix(mismatch.Value, "number ") { // the decoder names the number, as in "number 1.5", if the Go type cannot hold it
		return finding{fieldAndType, "the number does not fit: write " + want}
	}
	return finding{fieldAndType, fmt.Sprintf("is of type %s: write %s", mismatch.Value, want)}
}

func describeType(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Bool:
		return "true or false"
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		return "a whole number, without quotes"
	case reflect.String:
		return "a text (put numbers, true and false into quotes)"
	case reflect.Slice, reflect.Array:
		return "a list"
	default:
		return "a mapping"
	}
}

func (o *object) meta() *snapshot.Meta { return o.value.Metadata() }

func (o *object) duplicateFault(origin string) snapshot.Fault {
	return snapshot.Fault{
		Origin: o.meta().Origin, Kind: o.id.kind, Key: o.id.key,
		Message: fmt.Sprintf("%s already defines this %s, and the first by file name is served: rename one of the two, "+
			"or keep only the one with the right access control", origin, o.id.kind),
	}
}

// sameSnapshot compares objects by pointer, because unchanged objects keep their pointers.
func sameSnapshot(a, b *snapshot.Snapshot) bool {
	equal := slices.Equal(a.Faults, b.Faults)
	for _, k := range snapshot.Kinds() {
		k.EachChange(a, b, func(snapshot.Key, snapshot.Object, snapshot.Object) { equal = false })
	}
	return equal
}
