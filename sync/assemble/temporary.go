package assemble

import (
	"errors"
	"fmt"
	"os"
)

// TemporaryFolder creates a folder for an nginx that runs only for a moment. The caller removes it.
func TemporaryFolder(prefix string) (string, error) {
	parent := os.TempDir()
	const maxParentLength = 40 // leaves room for the names of the new folder and of the sockets in it
	if len(parent) > maxParentLength {
		parent = "/tmp" // nginx creates Unix sockets in the folder, and a socket path may have at most 107 bytes
	}
	dir, err := os.MkdirTemp(parent, prefix)
	if err != nil {
		return "", fmt.Errorf("make a temporary folder: %w", err)
	}
	if err := os.Chmod(dir, 0o755); err != nil { // the workers may run as another user
		return "", errors.Join(fmt.Errorf("set the permissions of the temporary folder: %w", err), os.Remove(dir))
	}
	return dir, nil
}
