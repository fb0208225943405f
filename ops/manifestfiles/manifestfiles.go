// Package manifestfiles reads the files and folders of YAML and JSON that a user passes to a command such as `headgate lint`.
package manifestfiles

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// SkippedFolder is a hidden folder or a symbolic link to a folder. The search for manifests enters neither.
type SkippedFolder struct {
	Path   string
	IsLink bool
}

// list returns the manifest files below the folder root, except hidden files, and the folders that it skipped. If root is "-"
// (standard input) or is not a folder, it is returned as the only file.
func list(root string) (files []string, skipped []SkippedFolder, err error) {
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
			skipped = append(skipped, SkippedFolder{Path: path})
			return fs.SkipDir
		case entry.Type() == fs.ModeSymlink && isFolder(path):
			skipped = append(skipped, SkippedFolder{Path: path, IsLink: true})
		case !hidden && !entry.IsDir() && hasManifestExtension(name):
			files = append(files, path)
		}
		return nil
	})
	return files, skipped, err
}

func hasManifestExtension(name string) bool {
	extension := strings.ToLower(filepath.Ext(name))
	return slices.Contains([]string{".yaml", ".yml", ".json"}, extension)
}

// isFolder follows symbolic links.
func isFolder(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}
