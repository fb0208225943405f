package manifeststore

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/internal/statefile"
)

// disk is the folder with the files NAME/VERSION.json. The highest number is the current version, so one rename commits a change.
// The files hold Secrets: only the daemon's user may read them.
type disk string

func diskOf(stateDir string) disk { return disk(filepath.Join(stateDir, "applied-manifests")) }

// record is the content of a file.
type record struct {
	Version
	// Created holds the age of the objects that are older than this version.
	Created map[string]time.Time `json:"created,omitempty"`
	Text    string               `json:"text"`
}

func (d disk) folder(name string) string { return filepath.Join(string(d), name) }

func (d disk) file(name string, version int) string {
	return filepath.Join(d.folder(name), strconv.Itoa(version)+".json")
}

func entries(folder string) ([]os.DirEntry, error) {
	list, err := os.ReadDir(folder)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the applied manifests: %w", err)
	}
	return list, nil
}

func (d disk) names() ([]string, error) {
	list, err := entries(string(d))
	var names []string
	for _, e := range list {
		if e.IsDir() && validName.MatchString(e.Name()) {
			names = append(names, e.Name())
		}
	}
	return names, err
}

// versions returns the numbers, highest first.
func (d disk) versions(name string) ([]int, error) {
	list, err := entries(d.folder(name))
	var numbers []int
	for _, e := range list {
		n, _ := strconv.Atoi(strings.TrimSuffix(e.Name(), ".json"))
		if n > 0 && e.Name() == filepath.Base(d.file(name, n)) && e.Type().IsRegular() {
			numbers = append(numbers, n)
		}
	}
	slices.Sort(numbers)
	slices.Reverse(numbers)
	return numbers, err
}

func (d disk) read(name string, version int) (record, error) {
	var r record
	text, err := os.ReadFile(d.file(name, version))
	if err != nil {
		return r, fmt.Errorf("read an applied manifest: %w", err)
	}
	if json.Unmarshal(text, &r) != nil || r.Text == "" && !r.Deleted {
		r = record{Version: Version{Damaged: true}}
	}
	r.Name = name
	r.Version.Version = version
	return r, nil
}

// write returns once the version would survive a loss of power. After an error it is not there.
func (d disk) write(r record) error {
	folder := d.folder(r.Name)
	file := d.file(r.Name, r.Version.Version)
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return err
	}
	if err := statefile.Save(file, r, 0o600); err != nil {
		return err
	}
	for _, parent := range []string{folder, string(d), filepath.Dir(string(d))} {
		if err := statefile.SyncFolder(parent); err != nil {
			return errors.Join(err, os.Remove(file))
		}
	}
	return nil
}

// prune keeps the newest versions. It removes the oldest first, so that a crash never makes an old one current.
func (d disk) prune(name string, keep int) error {
	numbers, err := d.versions(name)
	if err != nil {
		return err
	}
	for _, n := range slices.Backward(numbers[min(keep, len(numbers)):]) {
		if err := os.Remove(d.file(name, n)); err != nil {
			return err
		}
	}
	if keep == 0 {
		return os.RemoveAll(d.folder(name))
	}
	return nil
}
