package fileinput

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"headgate/migrate/keepalived"
)

// ReadKeepalived reads a keepalived.conf, or reads input if name is "-". It reads at most one byte more than keepalived.MaxBytes, so
// that the importer can detect and reject an oversized input.
func ReadKeepalived(name string, input io.Reader) (keepalived.Source, error) {
	if name != "-" {
		// Opening a named pipe would block, and reading a folder gives an unhelpful error.
		info, err := os.Stat(name)
		if err != nil {
			return keepalived.Source{}, fmt.Errorf("read the keepalived configuration: %w", err)
		}
		if !info.Mode().IsRegular() {
			return keepalived.Source{}, fmt.Errorf("%s is not a file: give a keepalived.conf", name)
		}
		f, err := os.Open(name)
		if err != nil {
			return keepalived.Source{}, fmt.Errorf("read the keepalived configuration: %w", err)
		}
		defer func() { _ = f.Close() }()
		input = f
	}
	text, err := io.ReadAll(io.LimitReader(input, keepalived.MaxBytes+1))
	if err != nil {
		return keepalived.Source{}, fmt.Errorf("read the keepalived configuration: %w", err)
	}
	return keepalived.Source{Name: name, Text: text}, nil
}

// ReadKeepalivedIncludes reads the files that an include pattern matches, relative to the including file and sorted as by glob(3).
func ReadKeepalivedIncludes(includingFile, pattern string) ([]keepalived.Source, error) {
	if strings.ContainsAny(pattern, "{}") {
		return nil, errors.New("braces in a file name are not expanded; write a separate include line for each file")
	}
	if !filepath.IsAbs(pattern) {
		pattern = filepath.Join(filepath.Dir(includingFile), pattern)
	}
	names, err := filepath.Glob(pattern)
	if err != nil {
		return nil, fmt.Errorf("this is not a valid file name pattern: %w", err)
	}
	slices.Sort(names)
	var files []keepalived.Source
	for _, name := range names {
		if info, err := os.Stat(name); err == nil && info.IsDir() {
			continue // as keepalived does
		}
		f, err := ReadKeepalived(name, nil)
		if err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	if len(files) == 0 {
		return nil, errors.New("no such file")
	}
	return files, nil
}
