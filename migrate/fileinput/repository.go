package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"headgate/migrate/gitops"
)

var errOutsideRepository = errors.New("the file is outside the named folders and their Git repositories")

// variablesFlag adds --var to a command that reads files with readGitOps.
func variablesFlag(cmd *cobra.Command, variables *[]string) {
	cmd.Flags().StringArrayVar(variables, "var", nil, "fill in a ${NAME} of the files as `NAME=VALUE`; may be given several times")
}

// readGitOps reads the files and folders that the user has named. variables has the values of --var.
func readGitOps(cmd *cobra.Command, paths []string, namespace string, variables []string) (*gitops.Files, error) {
	workDir, err := os.Getwd()
	if err != nil {
		return nil, fmt.Errorf("find the current folder: %w", err)
	}
	files := &gitops.Files{Namespace: namespace, Variables: map[string]string{}, WorkDir: workDir, Repository: newRepository(workDir, paths)}
	for _, pair := range variables {
		name, value, found := strings.Cut(pair, "=")
		if !found {
			return nil, fmt.Errorf("--var %s: write NAME=VALUE, such as --var DOMAIN=example.com", name)
		}
		files.Variables[name] = value
	}
	skipped, err := readManifests(cmd, paths, files.Add)
	if err != nil {
		return nil, err
	}
	for _, folder := range skipped {
		if mayHoldOverlay(folder) && !isNamed(folder.path, paths) {
			files.SkippedFolders = append(files.SkippedFolders, folder.path)
		}
	}
	return files, nil
}

// mayHoldOverlay reports whether a skipped folder may hold a Kustomize overlay, which could add access control to a route. A link always
// counts, because it may lead out of the repository, where the command reads nothing.
func mayHoldOverlay(folder skippedFolder) bool {
	return folder.isLink || filepath.Base(folder.path) != ".git" && hasKustomization(folder.path)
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

// repository lets kustomizations read the folders that the user has named, and the Git repositories that contain the input.
// It refuses all other files, also if a symbolic link leads to them, and it refuses the folder .git, which may hold credentials.
type repository struct {
	// folders are the readable folders, with symbolic links resolved.
	folders []string
}

func newRepository(workDir string, paths []string) *repository {
	r := &repository{}
	for _, path := range paths {
		if path == "-" {
			continue
		}
		if !filepath.IsAbs(path) {
			path = filepath.Join(workDir, path)
		}
		if resolved, err := filepath.EvalSymlinks(path); err == nil { // readManifests reports a missing file
			r.folders = append(r.folders, resolved)
			if root := r.Root(resolved); root != "" {
				r.folders = append(r.folders, root)
			}
		}
	}
	return r
}

// Root returns the nearest folder at or above a path that contains .git, or "".
func (*repository) Root(path string) string {
	for ; path != filepath.Dir(path); path = filepath.Dir(path) {
		if _, err := os.Lstat(filepath.Join(path, ".git")); err == nil {
			return path
		}
	}
	return ""
}

// confine resolves the symbolic links in a path, and fails if the result may not be read.
func (r *repository) confine(path string) (string, error) {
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

func (r *repository) ReadFile(path string) ([]byte, error) {
	resolved, err := r.confine(path)
	if err != nil {
		return nil, err
	}
	if info, err := os.Stat(resolved); err != nil || !info.Mode().IsRegular() { // reading a pipe would block
		return nil, fs.ErrInvalid
	}
	return os.ReadFile(resolved)
}

func (r *repository) ReadDir(path string) ([]fs.DirEntry, error) {
	resolved, err := r.confine(path)
	if err != nil {
		return nil, err
	}
	return os.ReadDir(resolved)
}
