package manifests

import (
	"cmp"
	"encoding/json"
	"errors"
	"strings"

	kjson "sigs.k8s.io/json"

	"headgate/gateway/snapshot"
	"headgate/internal/yamldoc"
)

// Raw is an unvalidated object from a manifest file. It may have any kind, even one that headgate does not support.
type Raw struct {
	APIVersion, Kind string
	// Key is as written: the namespace may be missing.
	Key    snapshot.Key
	Origin string // "file:line"
	JSON   []byte

	file     string
	document document
}

// Split returns the objects in a YAML or JSON file, with Lists expanded into their items. Documents without a kind, such as Helm
// values, are skipped. For a syntax error, it returns only a Fault.
func Split(name string, content []byte) ([]Raw, *snapshot.Fault) { return SplitPart(name, content, 0) }

// SplitPart is like Split, for the part of a file that follows linesBefore lines.
func SplitPart(name string, content []byte, linesBefore int) ([]Raw, *snapshot.Fault) {
	all, err := parseDocuments(name, content)
	if syntax, ok := errors.AsType[*syntaxError](err); ok {
		return nil, &snapshot.Fault{Origin: formatOrigin(name, linesBefore+syntax.line), Message: syntax.text}
	}
	var objects []Raw
	for _, d := range all {
		d.line += linesBefore
		d.lineOffset += linesBefore
		objects = appendRaw(objects, name, d, header{})
	}
	return objects, nil
}

func appendRaw(objects []Raw, fileName string, d document, outer header) []Raw {
	var h header
	_ = kjson.UnmarshalCaseSensitivePreserveInts(d.json, &h) // Read reports any error later.
	lacksType := h.APIVersion == "" || h.Kind == ""
	inTypedList := outer != (header{})
	if lacksType && inTypedList {
		h.APIVersion = cmp.Or(h.APIVersion, outer.APIVersion)
		h.Kind = cmp.Or(h.Kind, outer.Kind)
		d.json = withTypeMeta(d.json, h)
	}
	if h.Kind == "" {
		return objects
	}
	var list struct {
		Items []json.RawMessage `json:"items"`
	}
	itemKind, isList := strings.CutSuffix(h.Kind, "List")
	if isList {
		err := kjson.UnmarshalCaseSensitivePreserveInts(d.json, &list)
		isList = err == nil // A List with malformed items is returned as a single object.
	}
	if !isList {
		key := snapshot.Key{Namespace: h.Metadata.Namespace, Name: h.Metadata.Name}
		return append(objects, Raw{
			APIVersion: h.APIVersion, Kind: h.Kind, Key: key, Origin: formatOrigin(fileName, d.line), JSON: d.json, file: fileName, document: d,
		})
	}
	var itemDefaults header
	if itemKind != "" {
		itemDefaults.APIVersion = h.APIVersion
		itemDefaults.Kind = itemKind
	}
	for i, item := range list.Items {
		objects = appendRaw(objects, fileName, d.item(i, item), itemDefaults)
	}
	return objects
}

// Read decodes and validates the object, using the name and namespace in Key. It returns nil and faults for an invalid object, and nil
// without faults for an unsupported kind.
func (r Raw) Read() (snapshot.Object, []snapshot.Fault) {
	set := r.Parse()
	if len(set.Objects) == 0 {
		return nil, set.Faults
	}
	return set.Objects[0].Object, set.Faults
}

// Parse is like Read, but returns a Set of at most one object.
func (r Raw) Parse() Set {
	k, problem := kindOf(r.APIVersion, r.Kind)
	if problem != "" {
		return Set{Faults: []snapshot.Fault{{Origin: r.Origin, Kind: r.Kind, Key: r.Key, Message: problem}}}
	}
	if k == nil {
		return Set{}
	}
	h := header{APIVersion: r.APIVersion, Kind: r.Kind}
	h.Metadata.Name = r.Key.Name
	if k.Namespaced {
		h.Metadata.Namespace = r.Key.Namespace
	}
	result := &parseResult{}
	result.addObject(r.file, r.document, h, k)
	set := Set{Faults: result.faults}
	for _, o := range result.objects {
		set.Objects = append(set.Objects, Object{o.id.kind, o.value})
	}
	return set
}

// JSONForKustomize returns the object with its merge keys resolved by the rule of Kustomize, which differs from that of kubectl.
func (r Raw) JSONForKustomize() []byte {
	if r.document.node == nil || !yamldoc.HasMergeKey(r.document.node) {
		return r.JSON
	}
	if expanded, err := yamldoc.Expand(r.document.node); err == nil {
		if text := lenientJSON(expanded); text != nil {
			return withTypeMeta(text, header{APIVersion: r.APIVersion, Kind: r.Kind})
		}
	}
	return r.JSON
}
