package manifests

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"headgate/internal/statefile"
)

// lastGoodFolder lies in Config.StateDir. Manifests may be Secrets: nobody else may read it.
const lastGoodFolder = "manifests-last-good"

// lastGood stores the served objects of each file, so that a mistake costs no more after a restart than before. A nil lastGood stores nothing.
type lastGood struct {
	dir     string
	log     *slog.Logger        // nil: nothing is written
	copies  map[string]bool     // names of the files in dir
	pending map[string]*reading // by path of the manifest
	failing bool                // the last try to write
}

// text is a good object as a file has it.
type text struct {
	id   identity
	line int
	json []byte
}

// openLastGood lets restore read what an earlier run has kept.
func openLastGood(stateDir string) *lastGood {
	if stateDir == "" {
		return nil
	}
	return &lastGood{dir: filepath.Join(stateDir, lastGoodFolder)}
}

// resume lets save write, too.
func (l *lastGood) resume(log *slog.Logger) {
	if l == nil {
		return
	}
	l.log, l.copies, l.pending = log, map[string]bool{}, map[string]*reading{}
	err := os.MkdirAll(l.dir, 0o700)
	if err == nil {
		var entries []os.DirEntry
		entries, err = os.ReadDir(l.dir)
		for _, entry := range entries {
			l.copies[entry.Name()] = true
		}
	}
	l.note(err)
}

// note logs the first of several failures.
func (l *lastGood) note(err error) {
	if err != nil && !l.failing {
		l.log.Error("good versions of manifests are not saved: after a restart, objects with a mistake will not be served", "err", err)
	}
	l.failing = err != nil
}

// copyOf names the copy of a manifest.
func copyOf(path string) string {
	sum := sha256.Sum256([]byte(path))
	return hex.EncodeToString(sum[:16]) + ".json"
}

// restore returns a file's objects from an earlier run. origin is its name in messages.
func (l *lastGood) restore(path, origin string) parsed {
	if l == nil {
		return parsed{}
	}
	content, err := os.ReadFile(filepath.Join(l.dir, copyOf(path)))
	if err != nil {
		return parsed{} // there is none, or none that helps
	}
	r := parse(origin, content)
	return parsed{objects: r.objects, drafts: r.drafts}
}

// take notes a reading that has been applied.
func (l *lastGood) take(path string, r *reading) {
	if l != nil && l.log != nil && !r.broken {
		l.pending[path] = r
	}
}

// save writes what is new, and forgets files that are gone. It does so after the snapshot is out: there may be thousands.
func (l *lastGood) save(folders []*folder) {
	if l == nil || l.log == nil {
		return
	}
	var faults []error
	for path, r := range l.pending {
		if err := l.write(copyOf(path), r); err != nil {
			faults = append(faults, err)
			continue
		}
		delete(l.pending, path)
	}
	gone := l.gone(folders)
	for _, name := range gone {
		if err := statefile.Remove(filepath.Join(l.dir, name)); err != nil {
			faults = append(faults, err)
			continue
		}
		delete(l.copies, name)
	}
	l.note(errors.Join(faults...))
}

func (l *lastGood) write(name string, r *reading) error {
	path := filepath.Join(l.dir, name)
	before, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	texts := append(stillServed(r, before), r.texts...)
	for _, d := range r.drafts {
		texts = append(texts, d.text)
	}
	now := join(texts)
	if l.copies[name] && bytes.Equal(now, before) {
		return nil
	}
	// Not synced: a copy that a power failure damages is ignored, and syncing thousands would take a minute.
	if err := os.WriteFile(path+".new", now, 0o600); err != nil {
		return err
	}
	if err := os.Rename(path+".new", path); err != nil {
		return fmt.Errorf("replace a copy: %w", err)
	}
	l.copies[name] = true
	return nil
}

// stillServed gives those objects of the last copy that stand in for what is bad in the file.
func stillServed(r *reading, before []byte) []text {
	if len(r.texts) == len(r.objects) {
		return nil
	}
	missing := map[identity]bool{}
	for _, o := range r.objects {
		missing[o.id] = true
	}
	for _, t := range r.texts {
		delete(missing, t.id)
	}
	return slices.DeleteFunc(parse("", before).texts, func(t text) bool { return !missing[t.id] })
}

// join writes each object on the line on which it stood, or below: messages name it.
func join(list []text) []byte {
	slices.SortStableFunc(list, func(a, b text) int { return a.line - b.line })
	var all bytes.Buffer
	line := 1
	for _, t := range list {
		for ; line < t.line; line++ {
			all.WriteByte('\n')
		}
		if json.Compact(&all, t.json) == nil { // as it was when it was read
			all.WriteByte('\n')
			line++
		}
	}
	return all.Bytes()
}

// gone lists copies of files that are no more. Folders that cannot be read keep theirs.
func (l *lastGood) gone(folders []*folder) []string {
	present := map[string]bool{}
	for _, f := range folders {
		if !f.read {
			return nil
		}
		for name := range f.files {
			present[copyOf(filepath.Join(f.path, name))] = true
		}
	}
	var list []string
	for name := range l.copies {
		if !present[name] {
			list = append(list, name)
		}
	}
	return list
}
