// Package manifeststore stores the manifests of `headgate apply` on this host's disk, with a history of versions, and adds their
// objects to the objects from the cluster or the manifest folders. A change is validated as a whole, then written, and only then
// served.
//
// The loss guard, which holds back a sudden mass deletion of objects, does not apply to the stored manifests. So `headgate delete` always
// takes effect at once.
package manifeststore

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"headgate/api"
	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/sync/source/manifests"
	"headgate/sync/source/pluginfile"
)

const (
	keptVersions = 10  // versions that are kept per manifest
	keptDeleted  = 100 // deleted manifests that can still be rolled back
	maxManifests = 10_000
)

// Manifest names are also used as folder names, so they must be safe in a path.
var validName = lazyregexp.New(`^[a-z0-9]([-a-z0-9._]{0,98}[a-z0-9])?$`)

// CheckName returns an error if a manifest name is invalid.
func CheckName(name string) error {
	if !validName.MatchString(name) {
		return api.Errorf(http.StatusBadRequest,
			"%q is not a name for a manifest: write up to 100 lower-case letters, digits, '-', '_' and '.', such as shop", name)
	}
	return nil
}

// Version is the metadata of one version of a manifest. A delete and a rollback make a new version, too.
type Version struct {
	Name        string    `json:"name"`
	Version     int       `json:"version"`
	Time        time.Time `json:"time"`
	By          string    `json:"by"`
	ObjectCount int       `json:"objects"`
	Deleted     bool      `json:"deleted,omitempty"`
	Plugin      bool      `json:"plugin,omitempty"`
	// RollbackTo is set if a rollback has created this version. It is the number of the version whose content was restored.
	RollbackTo int `json:"rollbackTo,omitempty"`
	// Damaged is set if the stored file cannot be read.
	Damaged bool `json:"damaged,omitempty"`
}

func (v Version) ETag() string { return strconv.Quote(strconv.Itoa(v.Version)) }

// Manifest is a version with its content, as the API returns it.
type Manifest struct {
	Version
	// YAML is the content without comments and with Secret values redacted. For a plugin, it is the Lua source.
	YAML string `json:"yaml"`
}

// parsedManifest is the parsed current version of a manifest. It must not be modified after it has been added to Store.state.
type parsedManifest struct {
	Version
	objects []manifests.Object
	plugin  *snapshot.Plugin
	faults  []snapshot.Fault
	digest  [sha256.Size]byte // of the text
}

func (m parsedManifest) exists() bool { return m.Version.Version > 0 && !m.Deleted }

// manifestsByName holds all manifests by name, including deleted ones. A change replaces the whole map.
type manifestsByName map[string]parsedManifest

func (all manifestsByName) countExisting() (n int) {
	for _, m := range all {
		if m.exists() {
			n++
		}
	}
	return n
}

// Store holds the manifests. It is safe for concurrent use.
type Store struct {
	disk   diskStore
	state  atomic.Pointer[contents]
	merger merger
}

// Open reads the manifests below stateDir and writes nothing. A damaged manifest does not make Open fail, but is reported as a
// snapshot.Fault. Any other error is returned, because serving without the manifests would remove their routes.
func Open(stateDir string) (*Store, error) {
	s := &Store{disk: newDiskStore(stateDir)}
	names, err := s.disk.names()
	if err != nil {
		return nil, err
	}
	all := manifestsByName{}
	for _, name := range names {
		numbers, err := s.disk.versions(name)
		if err != nil {
			return nil, err
		}
		if len(numbers) == 0 {
			continue
		}
		r, err := s.disk.read(name, numbers[0])
		if err != nil {
			return nil, err
		}
		all[name] = r.parse()
	}
	s.state.Store(contentsOf(all))
	return s, nil
}

func (r record) parse() parsedManifest {
	m := r.parseText()
	m.digest = sha256.Sum256([]byte(r.Text))
	return m
}

func (r record) parseText() parsedManifest {
	origin := snapshot.AppliedOrigin + r.Name

	// A damaged version serves nothing. Falling back to an older version would be unsafe, because it may lack access control.
	if r.Damaged {
		message := fmt.Sprintf("the stored version %d is damaged, so the manifest is not served: apply it again, or run `headgate rollback %s`",
			r.Version.Version, r.Name)
		return parsedManifest{Version: r.Version, faults: []snapshot.Fault{{Origin: origin, Message: message}}}
	}
	if r.Plugin {
		p, parseErr := pluginfile.Parse(strings.TrimSuffix(r.Name, pluginfile.Extension), origin, []byte(r.Text))
		if parseErr != nil {
			return parsedManifest{Version: r.Version, faults: []snapshot.Fault{{Origin: parseErr.Place(), Message: parseErr.Message}}}
		}
		return parsedManifest{Version: r.Version, plugin: p}
	}
	set := manifests.Parse(origin, []byte(r.Text))
	for _, o := range set.Objects {
		created, existedBefore := r.Created[o.ID()]
		if !existedBefore {
			created = r.Time
		}
		o.Metadata().Created = created
	}
	return parsedManifest{Version: r.Version, objects: set.Objects, faults: set.Faults}
}

// List returns the current version of each manifest, sorted by name.
func (s *Store) List() []Version {
	all := s.state.Load().byName
	var list []Version
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if all[name].exists() {
			list = append(list, all[name].Version)
		}
	}
	return list
}

// Digests returns a hash of the text of each manifest, by name.
func (s *Store) Digests() map[string]string {
	digests := map[string]string{}
	for name, m := range s.state.Load().byName {
		if m.exists() {
			digests[name] = string(m.digest[:])
		}
	}
	return digests
}

// History returns the stored versions of a manifest, newest first.
func (s *Store) History(name string) ([]Version, error) {
	if _, known := s.state.Load().byName[name]; !known {
		return nil, notFound(name)
	}
	numbers, err := s.disk.versions(name)
	if err != nil {
		return nil, err
	}
	var list []Version
	for _, number := range numbers {
		r, err := s.disk.read(name, number)
		if errors.Is(err, fs.ErrNotExist) { // A concurrent change has removed this version.
			continue
		}
		if err != nil {
			return nil, err
		}
		list = append(list, r.Version)
	}
	return list, nil
}

// Get returns a version of a manifest; 0 is the current one.
func (s *Store) Get(name string, version int) (Manifest, error) {
	current, known := s.state.Load().byName[name]
	wantsDeletedVersion := version == 0 && current.Deleted
	if !known || wantsDeletedVersion {
		return Manifest{}, notFound(name)
	}
	r, err := s.readContent(name, cmp.Or(version, current.Version.Version))
	if err != nil {
		return Manifest{}, err
	}
	if r.Plugin {
		return Manifest{Version: r.Version, YAML: r.Text}, nil
	}
	text, err := manifests.Parse(name, []byte(r.Text)).Redacted()
	return Manifest{Version: r.Version, YAML: text}, err
}

func (s *Store) readContent(name string, version int) (record, error) {
	r, err := s.disk.read(name, version)
	if errors.Is(err, fs.ErrNotExist) || r.Deleted || r.Damaged {
		return r, api.Errorf(http.StatusNotFound, "no content is kept for version %d of %s: see `headgate get %[2]s --history`", version, name)
	}
	return r, err
}

func notFound(name string) error {
	return api.Errorf(http.StatusNotFound, "there is no manifest %q on this host: see `headgate get`", name)
}
