package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// After a test has been renamed, its old name would silently match nothing: the test would leave the extended tier, and slow CI down.
func TestEveryExtendedTestExists(t *testing.T) {
	for _, suite := range extendedTests() {
		files, err := filepath.Glob(filepath.Join("../..", suite.pkg, "*_test.go"))
		if err != nil {
			t.Fatal(err)
		}
		var source strings.Builder
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			source.Write(text)
		}
		for name := range strings.FieldsSeq(suite.tests) {
			if !strings.Contains(source.String(), "\nfunc "+name+"(") {
				t.Errorf("%s has no test %s: correct extendedTests in test/tiers/extended.go", suite.pkg, name)
			}
		}
	}
}
