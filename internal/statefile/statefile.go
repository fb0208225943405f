// Package statefile reads and writes the files in which a process keeps its state across restarts. A file is replaced atomically,
// a missing one means an empty state, and a damaged one is set aside for inspection.
package statefile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/google/renameio/v2"
)

// Read parses a file, and never modifies or renames it. A missing file gives the zero value. Errors include the path.
func Read[T any](path string, parse func([]byte) (T, error)) (T, error) {
	var zero T
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return zero, nil
	}
	if err != nil {
		return zero, err
	}
	value, err := parse(text)
	if err != nil {
		return zero, fmt.Errorf("read %s: %w", path, err)
	}
	return value, nil
}

// Load is like Read, but renames an unusable file with SetAside. Only the process that owns the file should call it.
// After an error, the caller logs it and starts from the zero value.
func Load[T any](path string, parse func([]byte) (T, error)) (T, error) {
	value, err := Read(path, parse)
	if err != nil {
		err = SetAside(path, err)
	}
	return value, err
}

// JSON is a parser for Read and Load.
func JSON[T any](text []byte) (value T, err error) {
	err = json.Unmarshal(text, &value)
	return value, err
}

// ErrStillThere reports that a damaged file could not be renamed.
var ErrStillThere = errors.New("not set aside")

// AsidePath returns the path to which SetAside renames a damaged file.
func AsidePath(path string) string { return path + ".refused" }

// SetAside renames a damaged file. It returns an error that wraps cause, and gives either the new path or why the rename failed.
func SetAside(path string, cause error) error {
	if err := os.Rename(path, AsidePath(path)); err != nil {
		return fmt.Errorf("%w; %w: %w", cause, ErrStillThere, err)
	}
	return fmt.Errorf("%w; set aside as %s", cause, AsidePath(path))
}

// Write replaces a file atomically, so that a crash leaves the old or the new content. An existing file keeps its mode.
// A new file gets the given mode, restricted by the umask.
func Write(path string, text []byte, mode fs.FileMode) error {
	return renameio.WriteFile(path, text, mode, renameio.WithTempDir(filepath.Dir(path)))
}

// WriteExact is like Write, but ignores the umask.
func WriteExact(path string, text []byte, mode fs.FileMode) error {
	return renameio.WriteFile(path, text, mode, renameio.WithTempDir(filepath.Dir(path)), renameio.IgnoreUmask())
}

// Save writes a value as JSON.
func Save(path string, value any, mode fs.FileMode) error {
	text, err := json.Marshal(value)
	if err != nil {
		return fmt.Errorf("encode %s: %w", path, err)
	}
	return Write(path, text, mode)
}

// Remove removes a file if it exists.
func Remove(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// SyncFolder makes the renames in a folder survive a loss of power.
func SyncFolder(path string) error {
	folder, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(folder.Sync(), folder.Close())
}
