package policy_test

import (
	"os"
	"regexp"
	"testing"

	"headgate/test/product"
)

var yamlBlock = regexp.MustCompile("(?ms)^```yaml\n(.*?)^```$")

// howto returns the YAML blocks of a page in docs/howto.
func howto(t *testing.T, page string) (blocks []string) {
	t.Helper()
	product.LookAt(t, "docs")
	text, err := os.ReadFile("../../docs/howto/" + page)
	product.Must(t, err)
	for _, found := range yamlBlock.FindAllStringSubmatch(string(text), -1) {
		blocks = append(blocks, found[1])
	}
	if blocks == nil {
		t.Fatalf("%s has no YAML", page)
	}
	return blocks
}
