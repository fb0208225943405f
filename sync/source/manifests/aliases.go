package manifests

import (
	"fmt"

	yaml "go.yaml.in/yaml/v3"
)

// maxAliasGrowth is how many times its own size the aliases of a file may add, so that many small files cannot fill the memory either.
// The YAML libraries have the same limit for the number of values.
const maxAliasGrowth = 100

// aliasRoom is how many bytes the aliases of a file of that size may add.
func aliasRoom(size int) int {
	const always = 64 << 10
	return max(0, min(maxFileBytes-size, always+maxAliasGrowth*size))
}

// admitAliases checks the limits of size for a document as it will be when its aliases and merge keys are resolved.
func (y *yamlReader) admitAliases(root *yaml.Node, p part) *syntaxError {
	_, added := anchorSizes{}.measure(root)
	switch line := p.before + root.Line; {
	case len(p.text)+added > maxObjectBytes:
		return tooLarge(line, "with its aliases resolved, the document")
	case added > y.aliasRoom:
		return &syntaxError{line, fmt.Sprintf("with its aliases resolved, the file is larger than %d MiB or grows more than %d times: write fewer aliases",
			maxFileBytes>>20, maxAliasGrowth)}
	}
	y.aliasRoom -= added
	return nil
}

// anchorSizes holds the resolved size of each node that has an anchor.
type anchorSizes map[*yaml.Node]int

// measure returns about how many bytes a node has when it is resolved, and how many of them come from aliases. It visits each node
// once, and stops counting above the limit. An alias within its own anchor counts nothing: the library refuses it.
func (sizes anchorSizes) measure(node *yaml.Node) (size, added int) {
	const punctuation, tooMuch = 3, maxObjectBytes + 1
	if node.Kind == yaml.AliasNode {
		return sizes[node.Alias], sizes[node.Alias]
	}
	size = len(node.Value) + punctuation
	for _, inner := range node.Content {
		s, a := sizes.measure(inner)
		size = min(size+s, tooMuch)
		added = min(added+a, tooMuch)
	}
	if node.Anchor != "" {
		sizes[node] = size
	}
	return size, added
}
