package folderwatch

import (
	"os"
	"path/filepath"
	"strings"
)

// maxLinks is how many symbolic links lead to a file at the most; the kernel's own limit (path_resolution(7)).
const maxLinks = 40

// trail is the set of folders and names that some paths resolve through. Its paths have no symbolic links.
type trail struct {
	folders map[string]bool // to be watched
	whole   map[string]bool // the folders in which every entry matters
	read    map[string]bool // the folders in which the paths end
	names   map[string]bool // the other entries that matter; a busy folder such as /tmp has many that do not
}

// newTrail follows the paths. They are absolute.
func newTrail(paths []string) *trail {
	t := &trail{folders: map[string]bool{}, whole: map[string]bool{}, read: map[string]bool{}, names: map[string]bool{}}
	for _, path := range paths {
		t.follow(path)
	}
	return t
}

// concerns reports whether an event about name may mean a change.
func (t *trail) concerns(name string) bool { return t.names[name] || t.whole[filepath.Dir(name)] }

// follow resolves one path, up to its first missing element.
func (t *trail) follow(path string) {
	at := "/"
	rest := elements(path)
	for links := 0; len(rest) > 0; {
		next := filepath.Join(at, rest[0]) // of "..", the folder above: at has no links in it
		rest = rest[1:]
		info, err := os.Lstat(next)
		if err != nil {
			t.note(at, next)
			return
		}
		if info.Mode()&os.ModeSymlink == 0 {
			at = next
			continue
		}
		t.note(at, next)
		target, err := os.Readlink(next)
		if links++; err != nil || links > maxLinks {
			return
		}
		if filepath.IsAbs(target) {
			at = "/"
		}
		rest = append(elements(target), rest...)
	}
	if info, err := os.Lstat(at); err == nil && info.IsDir() {
		t.whole[at], t.read[at] = true, true
		t.note(at, at)
		return
	}
	t.read[filepath.Dir(at)] = true
	t.note(filepath.Dir(at), at)
}

// note watches a folder for the name, and its parent for the folder. A watch on the folder itself would miss a replacement, and would report a
// removal only once nobody has it open.
func (t *trail) note(folder, name string) {
	parent := filepath.Dir(folder)
	t.folders[folder], t.folders[parent] = true, true
	t.names[name], t.names[folder] = true, true
}

func elements(path string) []string {
	return strings.FieldsFunc(path, func(r rune) bool { return r == '/' })
}
