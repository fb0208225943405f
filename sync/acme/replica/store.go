package replica

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"headgate/internal/statefile"
)

// Store keeps each record in a file. It is safe for concurrent use.
type Store struct {
	dir, host string
	// changed is called after each change, without a lock. It must not block.
	changed func()

	writing sync.Mutex // orders all changes, and guards unsaved and expired
	unsaved map[string]bool
	expired func(*Record) bool

	mu      sync.Mutex // guards records, so that readers do not wait for the disk
	records []*Record  // sorted, and replaced as a whole
}

// Open reads the files of dir. A damaged one is set aside, and comes back from another host or is ordered again.
func Open(dir, host string, changed func(), log *slog.Logger) (*Store, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("make the folder of ACME: %w", err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("read the folder of ACME: %w", err)
	}
	s := &Store{dir: dir, host: host, changed: changed, unsaved: map[string]bool{}}
	for _, e := range entries {
		if filepath.Ext(e.Name()) != ".json" {
			continue
		}
		if r, err := statefile.Load(filepath.Join(dir, e.Name()), Parse); err != nil {
			log.Warn("a record of ACME is lost on this host", "err", err)
		} else if r != nil && e.Name() == FileName(r.Name)+".json" {
			s.records = append(s.records, r)
		}
	}
	slices.SortFunc(s.records, func(a, b *Record) int { return strings.Compare(a.Name, b.Name) })
	return s, nil
}

func (s *Store) path(name string) string { return filepath.Join(s.dir, FileName(name)+".json") }

// Get returns an empty record if there is none.
func (s *Store) Get(name string) *Record {
	if r := s.known(name); r != nil {
		return r
	}
	return &Record{Name: name}
}

// All is sorted by name. The caller must not change it.
func (s *Store) All() []*Record {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.records
}

func find(records []*Record, name string) (int, bool) {
	return slices.BinarySearchFunc(records, name, func(r *Record, name string) int { return strings.Compare(r.Name, name) })
}

// known is nil if there is no record.
func (s *Store) known(name string) *Record {
	all := s.All()
	if at, found := find(all, name); found {
		return all[at]
	}
	return nil
}

// Merge takes in the copy of another host, and returns the result.
func (s *Store) Merge(theirs *Record) *Record {
	s.writing.Lock()
	defer s.writing.Unlock()
	ours := s.known(theirs.Name)
	merged := merge(ours, theirs)
	if merged != ours && (ours != nil || s.expired == nil || !s.expired(merged)) {
		s.put(merged)
	}
	return merged
}

// Edit makes the next version of a record, unless change returns an error.
func (s *Store) Edit(name string, change func(*Record) error) (*Record, error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	before := s.Get(name)
	next := *before
	if err := change(&next); err != nil {
		return nil, err
	}
	if next.Issued.Number != before.Issued.Number {
		next.leaf = nil
	}
	next.State.Version, next.State.Writer = before.State.Version+1, s.host
	if err := next.seal(); err != nil {
		return nil, err
	}
	s.put(&next)
	return &next, nil
}

// put serves a record even if it cannot be saved.
func (s *Store) put(r *Record) {
	err := statefile.Write(s.path(r.Name), r.Encode(), 0o600)
	if delete(s.unsaved, r.Name); err != nil {
		s.unsaved[r.Name] = true
	}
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

// Save writes again what could not be written, and returns an error while that fails.
func (s *Store) Save() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	for name := range s.unsaved {
		if err := statefile.Write(s.path(name), s.Get(name).Encode(), 0o600); err != nil {
			return fmt.Errorf("%d records are not on the disk: %w", len(s.unsaved), err)
		}
		delete(s.unsaved, name)
	}
	return nil
}

// Expire removes the records for which expired holds, and from now on takes no such record from others.
func (s *Store) Expire(expired func(*Record) bool) (err error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.expired = expired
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
