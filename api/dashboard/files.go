package dashboard

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"net/http"
	"strings"
	"sync"
	"time"
)

// staticFiles serves the dashboard's HTML, scripts and styles. These files contain no user data, so they need no authentication.
type files struct {
	from   fs.FS
	loaded sync.Map // maps a file name to its *cachedFile
}

type file struct {
	plain, gzipped []byte
	etag           string
}

func (f *files) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name := cmp.Or(strings.TrimPrefix(r.URL.Path, "/"), "index.html")
	found, err := f.load(name)
	if err != nil || r.Method != http.MethodGet && r.Method != http.MethodHead {
		http.NotFound(w, r)
		return
	}
	h := w.Header()
	content := found.plain
	h.Set("Etag", found.etag)
	h.Set("Cache-Control", "no-cache")
	h.Set("Vary", "Accept-Encoding")
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		h.Set("Content-Encoding", "gzip")
		content = found.gzipped
	}
	http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(content))
}

// load returns a file from the cache. On the first request, it reads and compresses the file and computes its ETag.
func (f *files) load(name string) (*file, error) {
	if known, ok := f.loaded.Load(name); ok {
		return known.(*file), nil
	}
	plain, err := fs.ReadFile(f.from, name)
	if err != nil {
		return nil, err
	}
	var gzipped bytes.Buffer
	z := gzip.NewWriter(&gzipped)
	_, _ = z.Write(plain) // writing to a bytes.Buffer cannot fail
	_ = z.Close()
	made := &file{plain: plain, gzipped: gzipped.Bytes(), etag: fmt.Sprintf(`W/"%.12x"`, sha256.Sum256(plain))}
	f.loaded.Store(name, made)
	return made, nil
}
