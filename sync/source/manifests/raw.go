package manifests

import (
	"cmp"
	"encoding/json"
	"errors"
	"strings"

	kjson "sigs.k8s.io/json"

	"headgate/gateway/snapshot"
)

// Raw is an object of any kind, also one that headgate does not serve.
type Raw struct {
	APIVersion, Kind string
	// Key is as written: the namespace may be missing.
	Key    snapshot.Key
	Origin string
	JSON   []byte

	file     string
	document document
}

// Split returns the objects of a text, with the items of lists in place of the lists. Documents that name no kind, such as the
// values of a chart, are left out. A text with a syntax error gives only a Fault.
func Split(name string, content []byte) ([]Raw, *snapshot.Fault) {
	all, err := documents(name, content)
	if syntax := (*syntaxError)(nil); errors.As(err, &syntax) {
		return nil, &snapshot.Fault{Origin: at(name, syntax.line), Message: syntax.text}
	}
	var objects []Raw
	for _, d := range all {
		objects = appendRaw(objects, name, d, header{})
	}
	return objects, nil
}

func appendRaw(objects []Raw, name string, d document, outer header) []Raw {
	var h header
	_ = kjson.UnmarshalCaseSensitivePreserveInts(d.json, &h) // it keeps what it can read, and Read reports the rest
	if (h.APIVersion == "" || h.Kind == "") && outer != (header{}) {
		h.APIVersion = cmp.Or(h.APIVersion, outer.APIVersion)
		h.Kind = cmp.Or(h.Kind, outer.Kind)
		d.json = named(d.json, h)
	}
	if h.Kind == "" {
		return objects
	}
	var list struct {
		Items []json.RawMessage `json:"items"`
	}
	element, isList := strings.CutSuffix(h.Kind, "List")
	if !isList || kjson.UnmarshalCaseSensitivePreserveInts(d.json, &list) != nil {
		key := snapshot.Key{Namespace: h.Metadata.Namespace, Name: h.Metadata.Name}
		return append(objects, Raw{APIVersion: h.APIVersion, Kind: h.Kind, Key: key, Origin: at(name, d.line), JSON: d.json, file: name, document: d})
	}
	outer = header{}
	if element != "" {
		outer.APIVersion = h.APIVersion
		outer.Kind = element
	}
	for i, item := range list.Items {
		objects = appendRaw(objects, name, d.item(i, item), outer)
	}
	return objects
}

// Read checks the object as in a folder of manifests, under the name and namespace of Key. The result is nil for an object with
// a mistake, and for a kind that headgate does not read.
func (o Raw) Read() (snapshot.Object, []snapshot.Fault) {
	k, why := kindOf(o.APIVersion, o.Kind)
	if why != "" {
		return nil, []snapshot.Fault{{Origin: o.Origin, Kind: o.Kind, Key: o.Key, Message: why}}
	}
	if k == nil {
		return nil, nil
	}
	h := header{APIVersion: o.APIVersion, Kind: o.Kind}
	h.Metadata.Name = o.Key.Name
	if k.Namespaced {
		h.Metadata.Namespace = o.Key.Namespace
	}
	r := &reading{}
	r.object(o.file, o.document, h, k)
	if len(r.objects) == 0 {
		return nil, r.faults
	}
	return r.objects[0].value, r.faults
}
