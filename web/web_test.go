package web

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io/fs"
	"testing"
)

func TestGzippedDashboardStaysWithinItsSizeLimit(t *testing.T) {
	const maxBytes = 150_000
	var compressed bytes.Buffer
	err := fs.WalkDir(Files(), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := fs.ReadFile(Files(), path)
		w := gzip.NewWriter(&compressed)
		_, writeErr := w.Write(content)
		return errors.Join(err, writeErr, w.Close())
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d bytes gzipped", compressed.Len())
	if compressed.Len() > maxBytes {
		t.Errorf("the gzipped dashboard exceeds the limit of %d bytes", maxBytes)
	}
}
