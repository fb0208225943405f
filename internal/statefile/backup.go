package statefile

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
)

// WriteWithBackup writes a file atomically, unless it has that content already, and creates its folder if necessary. If the file
// exists with other content, WriteWithBackup copies it first, and returns the path of the copy.
func WriteWithBackup(path string, text []byte, mode fs.FileMode) (backup string, err error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil { // anyone may list the folder; mode protects a secret file
		return "", fmt.Errorf("make the folder: %w", err)
	}
	old, err := os.ReadFile(path)
	exists := err == nil
	if !exists && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("read the old file: %w", err)
	}
	if exists {
		if bytes.Equal(old, text) {
			return "", nil
		}
		backup, err = WriteBackup(path, old)
		if err != nil {
			return "", err
		}
	}
	if err := WriteExact(path, text, mode); err != nil {
		return backup, fmt.Errorf("write %s: %w", path, err)
	}
	return backup, nil
}

// WriteBackup writes text to the first unused name among path.bak, path.bak.1, path.bak.2 and so on, and returns that name.
func WriteBackup(path string, text []byte) (string, error) {
	const maxBackups = 1000
	for n := range maxBackups {
		name := path + ".bak"
		if n > 0 {
			name += "." + strconv.Itoa(n)
		}
		f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o640) // the file may hold a secret
		if errors.Is(err, fs.ErrExist) {
			continue
		}
		if err != nil {
			return "", fmt.Errorf("back up the old file: %w", err)
		}
		_, err = f.Write(text)
		if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
			return "", fmt.Errorf("back up the old file: %w", err)
		}
		return name, nil
	}
	return "", fmt.Errorf("back up the old file: %s.bak and %d more backups already exist: remove them", path, maxBackups-1)
}
