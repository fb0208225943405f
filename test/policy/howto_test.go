package policy_test

import (
	"os"
	"regexp"
	"testing"

	"headgate/test/product"
)

// howto returns the YAML blocks of a page in docs/howto.
func howto(t *testing.T, page string) []string {
	t.Helper()
	return fenced(t, page, "yaml")
}

// fenced returns those of any language.
func fenced(t *testing.T, page, language string) (blocks []string) {
	t.Helper()
	product.LookAt(t, "docs")
	text, err := os.ReadFile("../../docs/howto/" + page)
	product.Must(t, err)
	for _, found := range regexp.MustCompile("(?ms)^```"+language+"\n(.*?)^```$").FindAllStringSubmatch(string(text), -1) {
		blocks = append(blocks, found[1])
	}
	if blocks == nil {
		t.Fatalf("%s has no block of %s", page, language)
	}
	return blocks
}
