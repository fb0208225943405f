package convert

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"headgate/migrate/framework"
	"headgate/migrate/report"
)

// firstKeys are written before all other keys, in the order that is customary in Kubernetes manifests.
const firstKeys = `apiVersion group kind metadata type name namespace sectionName labels annotations spec gatewayClassName
	parentRefs hostnames protocol port hostname key operator matches path filters backendRefs
	from shareWith clients authenticate allow issuer requests per`

// needsQuotes matches the strings that Kubernetes, which reads YAML 1.1, would parse as booleans or numbers, such as "no" or "12:30".
var otherType = regexp.MustCompile(`(?i)^(y|n|yes|no|on|off|[-+]?[0-9][0-9_]*(:[0-5]?[0-9])+)$`)

// encodeManifests writes the manifests as YAML documents. sanitize is applied to each scalar, for example to redact secrets.
func documents(all []*framework.Manifest, public func(string) string) ([]byte, error) {
	var b bytes.Buffer
	for _, m := range all {
		b.WriteString("---\n")
		encoder := yaml.NewEncoder(&b)
		encoder.SetIndent(2)
		root := node(m.Map(), public)
		if err := errors.Join(encoder.Encode(root), encoder.Close()); err != nil {
			return nil, fmt.Errorf("write %s %s: %w", m.Kind, m.Name, err)
		}
	}
	return b.Bytes(), nil
}

// toYAMLNode converts a decoded JSON value. A short list or mapping of scalars is written on one line.
func node(value any, public func(string) string) *yaml.Node {
	n := &yaml.Node{Kind: yaml.ScalarNode}
	switch value := value.(type) {
	case framework.Map:
		n.Kind = yaml.MappingNode
		order := strings.Fields(firstKeys)
		// An unlisted key has index -1, which wraps around and sorts last.
		rank := func(key string) uint { return uint(slices.Index(order, key)) }
		for _, key := range slices.SortedFunc(maps.Keys(value), func(a, b string) int { return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a, b)) }) {
			inner := node(value[key], public)
			if key == "annotations" || key == "labels" || key == "spec" || key == "data" || key == "stringData" {
				inner.Style &^= yaml.FlowStyle
			}
			n.Content = append(n.Content, node(key, public), inner)
		}
	case []any:
		n.Kind = yaml.SequenceNode
		for _, item := range value {
			n.Content = append(n.Content, node(item, public))
		}
	case string:
		if n.Tag, n.Value = "!!str", public(value); otherType.MatchString(n.Value) {
			n.Style = yaml.DoubleQuotedStyle
		}
		return n
	default:
		n.Value = public(report.Compact(value))
		return n
	}
	const longest = 80
	if len(report.Compact(value)) <= longest && !slices.ContainsFunc(n.Content, func(inner *yaml.Node) bool {
		return inner.Kind != yaml.ScalarNode || strings.ContainsAny(inner.Value, "{\n")
	}) {
		n.Style = yaml.FlowStyle
	}
	return n
}

// mapStrings applies a function to every string value in decoded JSON, in place.
func mapTexts(value any, change func(string) string) any {
	switch value := value.(type) {
	case framework.Map:
		for key, inner := range value {
			value[key] = mapTexts(inner, change)
		}
	case []any:
		for i, inner := range value {
			value[i] = mapTexts(inner, change)
		}
	case string:
		return change(value)
	}
	return value
}
