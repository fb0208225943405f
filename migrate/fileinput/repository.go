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

// PossibleOverlays returns the folders that may contain a Kustomize overlay which the migration has not read. Such an overlay could add
// access control to a route.
//
// skipped lists the folders that the search for manifests has left out, such as hidden folders and symlinks. paths are the paths on the
// command line. A skipped folder is not returned if the search has reached its content through one of these paths anyway.
func PossibleOverlays(skipped []manifestfiles.SkippedFolder, paths []string) (folders []string) {
	for _, folder := range skipped {
		if mayHoldOverlay(folder) && !isCoveredByPaths(folder.Path, paths) {
			folders = append(folders, folder.Path)
		}
	}
	return folders
}

// A symlink always counts, because its target may be outside the repository, where the command must not look.
func mayHoldOverlay(folder manifestfiles.SkippedFolder) bool {
	if folder.IsLink {
		return true
	}
	return filepath.Base(folder.Path) != ".git" && hasKustomization(folder.Path)
}

func hasKustomization(folder string) (found bool) {
	_ = filepath.WalkDir(folder, func(_ string, entry fs.DirEntry, err error) error {
		if err == nil && strings.HasPrefix(strings.ToLower(entry.Name()), "kustomization") {
			found = true
		}
		return nil
	})
	return found
}

func isCoveredByPaths(folder string, paths []string) bool {
	target, err := filepath.EvalSymlinks(folder)
	if err != nil {
		return false
	}
	return slices.ContainsFunc(paths, func(path string) bool {
		root, _ := filepath.EvalSymlinks(path)
		relative, err := filepath.Rel(root, target)
		if err != nil || !filepath.IsLocal(relative) {
			return false
		}
		if relative == "." {
			return true
		}
		inHiddenFolder := strings.Contains("/"+relative, "/.") // the search skips such folders
		return !inHiddenFolder
	})
}

// Repository restricts the files that a kustomization may read to the paths on the command line and their Git repositories.
// It refuses all other files, even through a symlink. It also refuses the folder .git, which may contain credentials.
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
		if resolved, err := filepath.EvalSymlinks(path); err == nil { // a missing file is reported elsewhere
			r.folders = append(r.folders, resolved)
			if root := r.Root(resolved); root != "" {
				r.folders = append(r.folders, root)
			}
		}
	}
	return r
}

func (*Repository) Root(path string) string {
	for ; path != filepath.Dir(path); path = filepath.Dir(path) {
		if _, err := os.Lstat(filepath.Join(path, ".git")); err == nil {
			return path
		}
	}
	return ""
}

func (r *Repository) resolveAllowed(path string) (string, error) {
	resolved, err := filepath.EvalSymlinks(path)
	if err != nil {
		return "", err
	}
	for _, folder := range r.folders {
		relative, err := filepath.Rel(folder, resolved)
		isInsideFolder := err == nil && filepath.IsLocal(relative)
		if isInsideFolder && !slices.Contains(strings.Split(relative, "/"), ".git") {
			return resolved, nil
		}
	}
	return "", errOutsideRepository
}

func (r *Repository) ReadFile(path string) ([]byte, error) {
	resolved, err := r.resolveAllowed(path)
	if err != nil {
		return nil, err
	}
	return manifestfiles.ReadFound(resolved)
}

func (r *Repository) ReadDir(path string) ([]fs.DirEntry, error) {
	resolved, err := r.resolveAllowed(path)
	if err != nil {
		return nil, err
	}
	return os.ReadDir(resolved)
}
