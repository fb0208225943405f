package main

import (
	"io"
	"os"
	"runtime/debug"
	"strings"
	"testing"
)

// The test binary stands in for headgate. The dashboard ships preact, while typescript is only a development dependency.
func TestSBOMListsOnlyShippedLibraries(t *testing.T) {
	testBinary, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	var sbom strings.Builder
	if err := writeSBOM(&sbom, testBinary, "1.2.3", "../../web/package-lock.json"); err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]bool{
		`"version": "1.2.3"`: true, "pkg:golang/stdlib@1.": true, "pkg:npm/preact@": true, "pkg:npm/typescript@": false,
	} {
		if got := strings.Contains(sbom.String(), text); got != want {
			t.Errorf("the SBOM contains %s: got %t, want %t", text, got, want)
		}
	}
}

func TestReplacedModuleIsListedAsItsReplacement(t *testing.T) {
	fork := &debug.Module{Path: "example.org/fork/v2", Version: "v2.0.1"}
	libraries := listGoLibraries(&debug.BuildInfo{Deps: []*debug.Module{{Path: "example.org/original", Version: "v1.0.0", Replace: fork}}})
	// The first library is always Go's standard library.
	if len(libraries) != 2 || libraries[1].PackageURL != "pkg:golang/example.org/fork/v2@v2.0.1" {
		t.Errorf("got %+v", libraries)
	}
}

// The binary must be a Go program, which main.go, a source file, is not.
func TestOtherFilesAreRejected(t *testing.T) {
	if err := writeSBOM(io.Discard, "main.go", "1.2.3", ""); err == nil || !strings.Contains(err.Error(), "not a Go program") {
		t.Errorf("got %v", err)
	}
}
