package boundedfile

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestTheLimitAppliesToFilesAndToEndlessInput(t *testing.T) {
	const limit = 1 << 20
	file := filepath.Join(t.TempDir(), "full")
	if err := os.WriteFile(file, make([]byte, limit), 0o600); err != nil {
		t.Fatal(err)
	}
	if content, err := Read(file, limit); len(content) != limit || err != nil {
		t.Errorf("a file at the limit gives %d bytes and %v", len(content), err)
	}
	if err := os.Truncate(file, limit+1); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{file, "/dev/zero"} {
		_, err := Read(name, limit)
		if tooLarge, ok := errors.AsType[*TooLargeError](err); !ok || tooLarge.Name != name {
			t.Errorf("%s gives %v, want a TooLargeError", name, err)
		}
	}
}
