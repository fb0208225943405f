package replica

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"headgate/internal/statefile"
)

// Store holds this host's ACME records in memory, and saves each record in a file. Store is safe for concurrent use.
type Store struct {
	dir  string
	host string
	// changed is called after each change. It must not block or modify the Store.
	changed func()

	writeMu   sync.Mutex      // serializes all changes, and guards unsaved and isExpired
	unsaved   map[string]bool // the names of the records whose file could not be written
	isExpired func(*Record) bool

	mu      sync.Mutex // guards records, so that readers do not wait for the disk
	records []*Record  // sorted, and replaced as a whole
}

// New returns an empty Store for the folder dir.
func New(dir, host string, changed func()) *Store {
	return &Store{dir: dir, host: host, changed: changed, unsaved: map[string]bool{}}
}

// Load merges the files of the folder into the Store. A damaged file is renamed and skipped; its record is later fetched from another
// host, or its certificate is ordered again. Load also works on a read-only disk.
func (s *Store) Load(log *slog.Logger) error {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	records, err := readAll(s.dir, func(path string) (*Record, error) {
		r, err := statefile.Load(path, Parse)
		if err != nil {
			log.Warn("a record of ACME is lost on this host", "err", err)
		}
		return r, nil
	})
	if err != nil {
		return err
	}
	// If an earlier Load has failed, other hosts may have sent records since then.
	for _, received := range s.All() {
		if at, found := find(records, received.Name); found {
			records[at] = merge(records[at], received)
		} else {
			records = slices.Insert(records, at, received)
		}
	}
	s.replace(records)
	return nil
}

// Read returns the records in a folder, sorted by name. It changes nothing, so it is safe while another process uses the folder.
func Read(dir string) ([]*Record, error) {
	return readAll(dir, func(path string) (*Record, error) { return statefile.Read(path, Parse) })
}

// read returns nil to skip a file.
func readAll(dir string, read func(path string) (*Record, error)) (records []*Record, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the folder of ACME certificates: %w", err)
	}
	for _, e := range entries {
		if filepath.Ext(e.Name()) != ".json" {
			continue
		}
		r, err := read(filepath.Join(dir, e.Name()))
		if err != nil {
			return nil, err
		}
		if r != nil && e.Name() == FileName(r.Name)+".json" { // skip a file under another name, such as a backup copy
			records = append(records, r)
		}
	}
	slices.SortFunc(records, func(a, b *Record) int { return strings.Compare(a.Name, b.Name) })
	return records, nil
}

// write returns a bare errno if there is one. The full error names a random temporary file, so the same fault would look like a new one on
// each retry.
func (s *Store) write(r *Record) error {
	err := os.MkdirAll(s.dir, 0o700)
	if err == nil {
		err = statefile.Write(s.path(r.Name), r.Encode(), 0o600)
	}
	if cause, ok := errors.AsType[syscall.Errno](err); ok {
		return cause
	}
	return err
}

func (s *Store) path(name string) string { return filepath.Join(s.dir, FileName(name)+".json") }

// Get returns an empty record for an unknown name.
func (s *Store) Get(name string) *Record {
	if r := s.lookup(name); r != nil {
		return r
	}
	return &Record{Name: name}
}

// All returns the records, sorted by name. The caller must not modify the slice.
func (s *Store) All() []*Record {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.records
}

func find(records []*Record, name string) (int, bool) {
	return slices.BinarySearchFunc(records, name, func(r *Record, name string) int { return strings.Compare(r.Name, name) })
}

func (s *Store) lookup(name string) *Record {
	all := s.All()
	if at, found := find(all, name); found {
		return all[at]
	}
	return nil
}

// Merge merges another host's copy of a record into the Store, and returns the result. It does not add a record that has expired.
func (s *Store) Merge(theirs *Record) *Record {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	ours := s.lookup(theirs.Name)
	merged := merge(ours, theirs)
	if merged == ours {
		return merged
	}
	newButExpired := ours == nil && s.isExpired != nil && s.isExpired(merged)
	if !newButExpired {
		s.put(merged)
	}
	return merged
}

// Edit stores nothing if change fails.
func (s *Store) Edit(name string, change func(*Record) error) (*Record, error) {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	before := s.Get(name)
	next := *before
	if err := change(&next); err != nil {
		return nil, err
	}
	if next.Issued.Number != before.Issued.Number {
		next.leaf = nil // the certificate is new, so finalize must parse it
	}
	next.State.CertificateNumber = next.Issued.Number
	next.State.Version = before.State.Version + 1
	next.State.Writer = s.host
	if err := next.finalize(); err != nil {
		return nil, err
	}
	s.put(&next)
	return &next, nil
}

// The caller holds writeMu.
func (s *Store) put(r *Record) {
	if err := s.write(r); err != nil {
		s.unsaved[r.Name] = true
	} else {
		delete(s.unsaved, r.Name)
	}
	// Insert or replace the record in a new slice, because readers may still hold the old slice.
	all := s.All()
	at, found := find(all, r.Name)
	after := all[at:]
	if found {
		after = after[1:]
	}
	s.replace(slices.Concat(all[:at], []*Record{r}, after))
}

func (s *Store) replace(records []*Record) {
	s.mu.Lock()
	s.records = records
	s.mu.Unlock()
	s.changed()
}

func (s *Store) RetryFailedWrites() error {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	for name := range s.unsaved {
		if err := s.write(s.Get(name)); err != nil {
			return fmt.Errorf("%s cannot be written, so a restart may lose certificates: %w", s.dir, err)
		}
		delete(s.unsaved, name)
	}
	return nil
}

// Expire removes the records for which expired returns true. From then on, Merge does not add such records either, so that other hosts
// cannot bring them back.
func (s *Store) Expire(expired func(*Record) bool) (err error) {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	s.isExpired = expired
	for _, r := range s.All() {
		if expired(r) {
			delete(s.unsaved, r.Name)
			err = errors.Join(err, statefile.Remove(s.path(r.Name)))
		}
	}
	if slices.ContainsFunc(s.All(), expired) {
		s.replace(slices.DeleteFunc(slices.Clone(s.All()), expired))
	}
	return err
}
