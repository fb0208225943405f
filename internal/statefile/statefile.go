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

// Read parses a file and changes nothing. A missing file gives the zero value. An error names the file.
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

// Load is Read for the process that owns the file. It also sets a file aside that cannot be used. The caller logs the error and
// starts from the zero value.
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

// Aside is where a damaged file goes.
func Aside(path string) string { return path + ".refused" }

// SetAside renames a damaged file, and returns cause with the result added.
func SetAside(path string, cause error) error {
	if err := os.Rename(path, Aside(path)); err != nil {
		return fmt.Errorf("%w; %w: %w", cause, ErrStillThere, err)
	}
	return fmt.Errorf("%w; set aside as %s", cause, Aside(path))
}

// Write replaces a file atomically, so that a crash leaves the old or the new content. An existing file keeps its mode, and a new
// one gets mode less the umask.
func Write(path string, text []byte, mode fs.FileMode) error {
	return renameio.WriteFile(path, text, mode, renameio.WithTempDir(filepath.Dir(path)))
}

// WriteExact is Write for a file that must get its mode whatever the umask is.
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
