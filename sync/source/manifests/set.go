package manifests

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"

	kyaml "sigs.k8s.io/yaml"

	"headgate/gateway/snapshot"
)

// redacted stands for each value of a Secret. It is not base64, so a Secret that has it cannot be read.
const redacted = "[redacted]"

// Set is what one text of manifests holds, read as a file of a folder would be.
type Set struct {
	Objects []Object
	Faults  []snapshot.Fault
	texts   []text
}

// Object is a good object with the name of its kind.
type Object struct {
	Kind string
	snapshot.Object
}

// ID gives "Ingress shop/web".
func (o Object) ID() string { return o.Kind + " " + o.Metadata().String() }

// Parse reads a text whose name in origins and messages is name.
func Parse(name string, content []byte) Set { return ParseIn("", name, content) }

// ParseIn is Parse with another namespace than default for the objects that name none.
func ParseIn(namespace, name string, content []byte) Set {
	r := parseIn(namespace, name, content)
	set := Set{Faults: r.faults, texts: r.texts}
	owners := map[identity]string{}
	for _, o := range r.objects {
		if owner, taken := owners[o.id]; taken {
			fault := o.duplicateOf(owner)
			fault.Message = owner + " defines it already: remove one of the two"
			set.Faults = append(set.Faults, fault)
			continue
		}
		owners[o.id] = o.meta().Origin
		set.Objects = append(set.Objects, Object{o.id.kind, o.value})
	}
	for i, f := range set.Faults {
		if f.Kind == "Secret" && bytes.Contains(content, []byte(redacted)) {
			set.Faults[i].Message += "; write the real values in place of " + redacted
		}
	}
	if fault := r.ignored.fault(); fault != nil {
		fault.Origin = name
		set.Faults = append(set.Faults, *fault)
	}
	return set
}

// Redacted writes the objects as YAML, without the values of Secrets. Comments and objects of unknown kinds are left out,
// because they may hold secrets too.
func (s Set) Redacted() (string, error) {
	var out []byte
	for _, t := range s.texts {
		var object any = json.RawMessage(t.json)
		switch t.id.kind {
		case "Secret":
			object = redactSecret(t)
		case "BGPPeer":
			object = redactPeer(t)
		}
		document, err := kyaml.Marshal(object)
		if err != nil {
			return "", fmt.Errorf("write %s %s: %w", t.id.kind, t.id.key, err)
		}
		out = append(append(out, "---\n"...), document...)
	}
	return string(out), nil
}

// redactSecret drops the annotations as well: kubectl keeps a copy of the data in one.
func redactSecret(t text) map[string]any {
	var secret struct {
		Type             string
		Data, StringData map[string]any
	}
	_ = json.Unmarshal(t.json, &secret) // it was read as a Secret before
	data := map[string]string{}
	for _, values := range []map[string]any{secret.Data, secret.StringData} {
		for key := range values {
			data[key] = redacted
		}
	}
	return map[string]any{
		"apiVersion": "v1", "kind": "Secret", "type": cmp.Or(secret.Type, "Opaque"), "data": data,
		"metadata": map[string]string{"namespace": t.id.key.Namespace, "name": t.id.key.Name},
	}
}

// redactPeer hides the password of a BGPPeer, and drops its annotations for the same reason.
func redactPeer(t text) map[string]any {
	var peer map[string]any
	_ = json.Unmarshal(t.json, &peer) // it was read as a BGPPeer before
	if spec, _ := peer["spec"].(map[string]any); spec["password"] != nil {
		spec["password"] = redacted
	}
	peer["metadata"] = map[string]string{"namespace": t.id.key.Namespace, "name": t.id.key.Name}
	return peer
}
