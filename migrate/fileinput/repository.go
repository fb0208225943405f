// Package fileinput reads the input of a migration from disk: a GitOps repository, or a keepalived.conf with its includes. The converters
// themselves do no I/O.
package fileinput

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"headgate/ops/manifestfiles"
)

var errOutsideRepository = errors.New("the file is outside the named folders and their Git repositories")

// PossibleOverlays returns the skipped folders that may hold a Kustomize overlay, except those that the user has named in paths.
func PossibleOverlays(skipped []manifestfiles.SkippedFolder, paths []string) (folders []string) {
	for _, folder := range skipped {
		if mayHoldOverlay(folder) && !isNamed(folder.Path, paths) {
			folders = append(folders, folder.Path)
		}
	}
	return folders
}

// mayHoldOverlay reports whether a skipped folder may hold a Kustomize overlay, which could add access control to a route. A link always
// counts, because it may lead out of the repository, where the command reads nothing.
func mayHoldOverlay(folder manifestfiles.SkippedFolder) bool {
	return folder.IsLink || filepath.Base(folder.Path) != ".git" && hasKustomization(folder.Path)
}

func hasKustomization(folder string) (found bool) {
	_ = filepath.WalkDir(folder, func(_ string, entry fs.DirEntry, err error) error { // what cannot be read is no overlay either
		found = found || err == nil && strings.HasPrefix(strings.ToLower(entry.Name()), "kustomization")
		return nil
	})
	return found
}

// isNamed reports whether a folder is one of the paths, or a link to a folder that the search of one of them finds anyway.
func isNamed(folder string, paths []string) bool {
	target, err := filepath.EvalSymlinks(folder)
	return err == nil && slices.ContainsFunc(paths, func(path string) bool {
		named, _ := filepath.EvalSymlinks(path)
		rest, err := filepath.Rel(named, target)
		return err == nil && filepath.IsLocal(rest) && (rest == "." || !strings.Contains("/"+rest, "/."))
	})
}

// Repository lets kustomizations read the folders that the user has named, and the Git repositories that contain the input.
// It refuses all other files, also if a symbolic link leads to them, and it refuses the folder .git, which may hold credentials.
type Repository struct {
	// folders are the readable folders, with symbolic links resolved.
	folders []string
}

// NewRepository allows reading the given paths, which may be relative to workDir, and their Git repositories.
func NewRepository(workDir string, paths []string) *Repository {
	r := &Repository{}
	for _, path := range paths {
		if path == "-" {
			continue
		}
		if !filepath.IsAbs(path) {
			path = filepath.Join(workDir, path)
		}
		if resolved, err := filepath.EvalSymlinks(path); err == nil { // the command reports a missing file
			r.folders = append(r.folders, resolved)
			if root := r.Root(resolved); root != "" {
				r.folders = append(r.folders, root)
			}
		}
	}
	return r
}

// Root returns the nearest folder at or above a path that contains .git, or "".
func (*Repository) Root(path string) string {
	for ; path != filepath.Dir(path); path = filepath.Dir(path) {
		if _, err := os.Lstat(filepath.Join(path, ".git")); err == nil {
			return path
		}
	}
	return ""
}

// confine resolves the symbolic links in a path, and fails if the result may not be read.
func (r *Repository) confine(path string) (string, error) {
	resolved, err := filepath.EvalSymlinks(path)
	if err != nil {
		return "", err
	}
	for _, folder := range r.folders {
		rest, err := filepath.Rel(folder, resolved)
		if err == nil && filepath.IsLocal(rest) && !slices.Contains(strings.Split(rest, "/"), ".git") {
			return resolved, nil
		}
	}
	return "", errOutsideRepository
}

func (r *Repository) ReadFile(path string) ([]byte, error) {
	resolved, err := r.confine(path)
	if err != nil {
		return nil, err
	}
	if info, err := os.Stat(resolved); err != nil || !info.Mode().IsRegular() { // reading a pipe would block
		return nil, fs.ErrInvalid
	}
	return os.ReadFile(resolved)
}

func (r *Repository) ReadDir(path string) ([]fs.DirEntry, error) {
	resolved, err := r.confine(path)
	if err != nil {
		return nil, err
	}
	return os.ReadDir(resolved)
}
