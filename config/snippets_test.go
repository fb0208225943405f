package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A global snippet contains nginx directives for all Ingresses. Here, the directive lacks its final semicolon.
func TestWrongGlobalSnippetIsRefused(t *testing.T) {
	file := filepath.Join(t.TempDir(), "headgate.yaml")
	if err := os.WriteFile(file, []byte("globalSnippets: {server: deny all}"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Load(file, nil, SourceOptional); err == nil || !strings.Contains(err.Error(), "globalSnippets.server") ||
		!strings.Contains(err.Error(), `add ";"`) {
		t.Errorf("got %v", err)
	}
}
