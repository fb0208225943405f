package main

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// readManifests passes each named file to add, and the manifests in each named folder and below it. It returns the folders that the
// search has skipped.
func readManifests(cmd *cobra.Command, paths []string, add func(name string, content []byte)) ([]skippedFolder, error) {
	var allSkipped []skippedFolder
	for _, path := range paths {
		files, skipped, err := manifestsIn(path)
		if err != nil {
			return nil, err
		}
		allSkipped = append(allSkipped, skipped...)
		for _, file := range files {
			name, content, err := readFileOrStdin(cmd, file)
			if err != nil {
				return nil, err
			}
			add(name, content)
		}
	}
	return allSkipped, nil
}

// skippedFolder is a hidden folder or a symbolic link to a folder. The search for manifests enters neither.
type skippedFolder struct {
	path   string
	isLink bool
}

// manifestsIn lists the manifests below a folder, without hidden ones, and the folders that it has skipped. A path that is not a folder
// is returned as the only file.
func manifestsIn(root string) (files []string, skipped []skippedFolder, err error) {
	if root == "-" || !isFolder(root) { // if the file is missing, reading it reports the error
		return []string{filepath.Clean(root)}, nil, nil
	}
	err = fs.WalkDir(os.DirFS(root), ".", func(name string, entry fs.DirEntry, err error) error {
		path := filepath.Join(root, name)
		hidden := name != "." && strings.HasPrefix(filepath.Base(name), ".")
		switch {
		case err != nil:
			return fmt.Errorf("read the folder %s: %w", root, err)
		case hidden && entry.IsDir():
			skipped = append(skipped, skippedFolder{path: path})
			return fs.SkipDir
		case entry.Type() == fs.ModeSymlink && isFolder(path):
			skipped = append(skipped, skippedFolder{path: path, isLink: true})
		case !hidden && !entry.IsDir() && slices.Contains([]string{".yaml", ".yml", ".json"}, strings.ToLower(filepath.Ext(name))):
			files = append(files, path)
		}
		return nil
	})
	return files, skipped, err
}

// isFolder follows symbolic links.
func isFolder(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}
