// Package module finds the repository from within a test. It imports nothing of headgate, so the tests of any package can use it.
package module

import (
	"errors"
	"os"
	"path/filepath"
)

// Root returns the nearest folder with a go.mod, searching upwards from the working directory.
func Root() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir, nil
		}
	}
	return "", errors.New("the test does not run inside a Go module")
}
