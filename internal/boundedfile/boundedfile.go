// Package boundedfile reads a whole file or pipe that a user has named, up to a limit.
package boundedfile

import (
	"fmt"
	"io"
	"os"
)

// TooLargeError says that an input exceeds its limit.
type TooLargeError struct {
	Name     string
	MaxBytes int // whole MiB
}

func (e *TooLargeError) Error() string {
	return fmt.Sprintf("%s is larger than %d MiB: split it, or name another file", e.Name, e.MaxBytes>>20)
}

// Read is like os.ReadFile, but returns a *TooLargeError for more than maxBytes.
func Read(name string, maxBytes int) ([]byte, error) {
	file, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	if info, err := file.Stat(); err == nil && info.Mode().IsRegular() && info.Size() > int64(maxBytes) {
		return nil, &TooLargeError{name, maxBytes}
	}
	return ReadAll(name, file, maxBytes)
}

// ReadAll is like io.ReadAll, but returns a *TooLargeError with the given name for more than maxBytes.
func ReadAll(name string, r io.Reader, maxBytes int) ([]byte, error) {
	content, err := io.ReadAll(io.LimitReader(r, int64(maxBytes)+1))
	if len(content) > maxBytes {
		return nil, &TooLargeError{name, maxBytes}
	}
	return content, err
}
