package manifests

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"headgate/internal/statefile"
)

// lastGoodFolder is a folder in Config.StateDir. Only its owner may read it, because manifests can contain Secrets.
const lastGoodFolder = "manifests-last-good"

// lastGoodStore keeps a copy of each manifest file's served objects on disk. If a file is invalid when the daemon starts, its last good
// objects are restored from that copy. A nil *lastGoodStore stores nothing.
//
// The copy is itself a manifest file. For example, shop.yaml has a Service and an Ingress, and an edit breaks the Ingress. The copy then
// holds three documents:
//   - The Service.
//   - The Ingress from before the edit, which is its "last good version".
//   - The broken Ingress. It is read as a "draft": a best-effort guess that makes any access control from the edit fail closed.
type lastGoodStore struct {
	dir     string
	copies  map[string]bool         // names of the files in dir; nil until it has been listed
	pending map[string]*parseResult // parse results that are not saved yet, by the manifest's path; nil while the store is read-only
}

type objectText struct {
	id   objectID
	line int
	json []byte
}

func openLastGood(stateDir string) *lastGoodStore {
	if stateDir == "" {
		return nil
	}
	return &lastGoodStore{dir: filepath.Join(stateDir, lastGoodFolder)}
}

func (s *lastGoodStore) enableWrites() {
	if s != nil {
		s.pending = map[string]*parseResult{}
	}
}

func (s *lastGoodStore) isWritable() bool { return s != nil && s.pending != nil }

func (s *lastGoodStore) openFolder() error {
	if s.copies != nil {
		return nil
	}
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return err
	}
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}
	s.copies = map[string]bool{}
	for _, entry := range entries {
		s.copies[entry.Name()] = true
	}
	return nil
}

func copyName(path string) string {
	sum := sha256.Sum256([]byte(path))
	return hex.EncodeToString(sum[:16]) + ".json"
}

func (s *lastGoodStore) restore(path, origin string) parsed {
	if s == nil {
		return parsed{}
	}
	content, err := os.ReadFile(filepath.Join(s.dir, copyName(path)))
	if err != nil {
		return parsed{} // An unreadable copy is treated like a missing one.
	}
	result := parse(origin, content)
	return parsed{objects: result.objects, drafts: result.drafts}
}

// A file with a syntax error still serves its previous objects, so its copy stays as it is.
func (s *lastGoodStore) enqueue(path string, result *parseResult) {
	if s.isWritable() && !result.hasSyntaxError {
		s.pending[path] = result
	}
}

// Call save after publishing the snapshot, because writing thousands of files would delay the snapshot.
func (s *lastGoodStore) save(folders []*folder) error {
	if !s.isWritable() {
		return nil
	}
	if err := s.openFolder(); err != nil {
		return err
	}
	var errs []error
	for path, result := range s.pending {
		if err := s.write(copyName(path), result); err != nil {
			errs = append(errs, err)
			continue
		}
		delete(s.pending, path)
	}
	gone := s.orphanedCopies(folders)
	for _, name := range gone {
		if err := statefile.Remove(filepath.Join(s.dir, name)); err != nil {
			errs = append(errs, err)
			continue
		}
		delete(s.copies, name)
	}
	return errors.Join(errs...)
}

// The copy includes the drafts, because their access control must still fail closed after a restart.
func (s *lastGoodStore) write(name string, result *parseResult) error {
	path := filepath.Join(s.dir, name)
	previousCopy, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	texts := append(lastGoodTexts(result, previousCopy), result.texts...)
	takeTextsOfMoved(result.drafts, previousCopy)
	for _, d := range result.drafts {
		texts = append(texts, d.savedText)
	}
	updated := encodeCopy(texts)
	if s.copies[name] && bytes.Equal(updated, previousCopy) {
		return nil
	}
	// Skip fsync, which would take a minute for thousands of files. A copy that a power failure has damaged is ignored.
	if err := os.WriteFile(path+".new", updated, 0o600); err != nil {
		return err
	}
	if err := os.Rename(path+".new", path); err != nil {
		return fmt.Errorf("replace a copy: %w", err)
	}
	s.copies[name] = true
	return nil
}

func lastGoodTexts(result *parseResult, previousCopy []byte) []objectText {
	// If every served object has a valid text, no last good version is served.
	if len(result.texts) == len(result.objects) {
		return nil
	}
	lacksValidText := map[objectID]bool{}
	for _, o := range result.objects {
		lacksValidText[o.id] = true
	}
	for _, t := range result.texts {
		delete(lacksValidText, t.id)
	}
	previous := parse("", previousCopy) // The file name can be empty, because no message about the copy is shown.
	return slices.DeleteFunc(previous.texts, func(t objectText) bool { return !lacksValidText[t.id] })
}

// encodeCopy writes each object as one line of JSON. It pads with blank lines to keep the original line numbers where possible,
// because messages refer to them.
func encodeCopy(list []objectText) []byte {
	slices.SortStableFunc(list, func(a, b objectText) int { return a.line - b.line })
	var all bytes.Buffer
	line := 1
	for _, t := range list {
		for ; line < t.line; line++ {
			all.WriteByte('\n')
		}
		if json.Compact(&all, t.json) == nil {
			all.WriteByte('\n')
			line++
		}
	}
	return all.Bytes()
}

// orphanedCopies lists nothing until every folder has been read once.
func (s *lastGoodStore) orphanedCopies(folders []*folder) []string {
	present := map[string]bool{}
	for _, f := range folders {
		if !f.everRead {
			return nil
		}
		for name := range f.files {
			present[copyName(filepath.Join(f.path, name))] = true
		}
	}
	var list []string
	for name := range s.copies {
		if !present[name] {
			list = append(list, name)
		}
	}
	return list
}
