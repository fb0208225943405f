package web

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io/fs"
	"testing"
)

func TestAllFilesFitTheBudget(t *testing.T) {
	const budget = 150_000
	var packed bytes.Buffer
	err := fs.WalkDir(Files(), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := fs.ReadFile(Files(), path)
		w := gzip.NewWriter(&packed)
		_, writeErr := w.Write(content)
		return errors.Join(err, writeErr, w.Close())
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d bytes gzipped", packed.Len())
	if packed.Len() > budget {
		t.Errorf("the gzipped dashboard exceeds the limit of %d bytes", budget)
	}
}
