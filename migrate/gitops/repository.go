package gitops

import (
	"cmp"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"sigs.k8s.io/kustomize/api/konfig"

	"headgate/internal/textfile"
)

// Repository reads files that the user has not listed, but that the input references, such as the base of a Kustomize overlay. All
// paths are absolute. The implementation decides which files may be read, and returns an error for all others.
type Repository interface {
	ReadFile(name string) ([]byte, error)
	ReadDir(name string) ([]fs.DirEntry, error)
	// Root returns the top folder of the Git repository that contains a file, or "".
	Root(name string) string
}

func resolvePath(folder, name string) string {
	if path.IsAbs(name) {
		return path.Clean(name)
	}
	return path.Join(folder, name)
}

func (f *Files) displayName(file string) string {
	relative, err := filepath.Rel(cmp.Or(f.WorkDir, "/"), file)
	if err != nil {
		relative = file
	}
	return cmp.Or(f.displayNames[file], relative)
}

func (f *Files) load(file string) (content []byte, found bool) {
	content, found = f.content[file]
	if found || f.Repository == nil {
		return content, found
	}
	content, err := f.Repository.ReadFile(file)
	if err != nil {
		return nil, false
	}
	f.store(file, content)
	return f.content[file], true
}

// store converts a file to UTF-8 with plain line ends, which all text searches assume. The parser reports a damaged encoding later.
func (f *Files) store(file string, content []byte) {
	f.undecoded[file], f.content[file] = content, content
	if decoded, err := textfile.Decode(content); err == nil {
		f.content[file] = decoded
	}
}

type folderEntries struct{ files, folders []string }

// entriesOf adds the folder to those above it, if it is new.
func (f *Files) entriesOf(folder string) *folderEntries {
	if f.addedEntries[folder] == nil {
		f.addedEntries[folder] = &folderEntries{}
		if parent := path.Dir(folder); parent != folder {
			above := f.entriesOf(parent)
			above.folders = append(above.folders, folder)
		}
	}
	return f.addedEntries[folder]
}

func (f *Files) listFolder(folder string) (files, folders []string) {
	if added := f.addedEntries[path.Clean(folder)]; added != nil {
		files, folders = slices.Clone(added.files), slices.Clone(added.folders)
	}
	if f.Repository != nil {
		entries, _ := f.Repository.ReadDir(folder) // callers report a folder without entries as missing
		for _, entry := range entries {
			switch name := path.Join(folder, entry.Name()); {
			case strings.HasPrefix(entry.Name(), "."):
				continue
			case entry.IsDir():
				folders = append(folders, name)
			default:
				files = append(files, name)
			}
		}
	}
	slices.Sort(files)
	slices.Sort(folders)
	return slices.Compact(files), slices.Compact(folders)
}

func (f *Files) hasFolder(folder string) bool {
	files, folders := f.listFolder(folder)
	return len(files)+len(folders) > 0
}

func isKustomization(file string) bool {
	return slices.Contains(konfig.RecognizedKustomizationFileNames(), path.Base(file))
}

func kustomizationCandidates(folder string) (files []string) {
	for _, name := range konfig.RecognizedKustomizationFileNames() {
		files = append(files, path.Join(folder, name))
	}
	return files
}

func (f *Files) kustomizationIn(folder string) string {
	for _, file := range kustomizationCandidates(folder) {
		if _, found := f.load(file); found {
			return file
		}
	}
	return ""
}

// folderOf finds the folder that a Flux Kustomization or an Argo CD Application deploys, or returns "". file defines that object, and
// wanted is the object's path, which is relative to the root of the repository.
//
// If the root is unknown or lacks the folder, folderOf guesses the root.
func (f *Files) folderOf(file, wanted string) string {
	wanted = path.Clean("./" + wanted)
	if f.Repository != nil {
		if root := f.Repository.Root(file); root != "" && f.hasFolder(path.Join(root, wanted)) {
			return path.Join(root, wanted)
		}
	}
	if wanted == "." { // every folder above file would match, so the root cannot be guessed
		return ""
	}
	// The user may have copied only a part of the repository, so leading elements of the path may be missing. For clusters/prod/apps,
	// also try prod/apps.
	pathSuffix := wanted
	for {
		for current := file; current != path.Dir(current); current = path.Dir(current) {
			guessedRoot := path.Dir(current)
			if folder := path.Join(guessedRoot, pathSuffix); f.hasFolder(folder) {
				return folder
			}
		}
		_, pathSuffix, _ = strings.Cut(pathSuffix, "/")
		if !strings.Contains(pathSuffix, "/") { // A single remaining name, such as apps, is too likely to match by chance.
			return ""
		}
	}
}
