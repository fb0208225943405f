package product

import (
	"path/filepath"
	"regexp"
	"testing"
)

// Howto returns the blocks of one language of a page in docs/howto.
func Howto(tb testing.TB, page, language string) (blocks []string) {
	tb.Helper()
	root, err := root()
	Must(tb, err)
	for _, found := range regexp.MustCompile("(?ms)^```"+language+"\n(.*?)^```$").FindAllStringSubmatch(Read(tb, filepath.Join(root, "docs/howto", page)), -1) {
		blocks = append(blocks, found[1])
	}
	if blocks == nil {
		tb.Fatalf("%s has no block of %s", page, language)
	}
	return blocks
}
