package folderwatch

import (
	"os"
	"path/filepath"
	"strings"
)

// maxLinks is the kernel's limit on the symbolic links that are followed in one path; see path_resolution(7).
const maxLinks = 40

// watchTargets lists the folders to watch, and the entries in them that matter, in order to notice any change to a set of paths. For
// /srv/current/conf, where "current" is a symbolic link, that includes the link as well as the folder that the path resolves to. All
// folders are stored with their symbolic links resolved.
type trail struct {
	folders map[string]bool // all folders that need an inotify watch
	whole   map[string]bool // the folders in which every entry matters
	read    map[string]bool // the followed folders, and the folders of followed files
	names   map[string]bool // single entries that matter, so that other events in a busy folder such as /tmp are ignored
}

// newWatchTargets resolves absolute paths.
func newTrail(paths []string) *trail {
	t := &trail{folders: map[string]bool{}, whole: map[string]bool{}, read: map[string]bool{}, names: map[string]bool{}}
	for _, path := range paths {
		t.follow(path)
	}
	return t
}

// isRelevant reports whether an event on the entry with this full path may affect a followed path.
func (t *trail) concerns(name string) bool { return t.names[name] || t.whole[filepath.Dir(name)] }

// addPath resolves a path one element at a time. It records each symbolic link, and then the final entry or the first missing one.
func (t *trail) follow(path string) {
	at := "/"
	rest := elements(path)
	for links := 0; len(rest) > 0; {
		next := filepath.Join(at, rest[0]) // Join handles ".." correctly here, because the path so far has no symbolic links.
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

// addEntry watches an entry in a folder, and also watches the folder from its parent. A watch on the folder alone would miss its
// replacement, and would report its removal only when no process has it open any more.
func (t *trail) note(folder, name string) {
	parent := filepath.Dir(folder)
	t.folders[folder], t.folders[parent] = true, true
	t.names[name], t.names[folder] = true, true
}

func elements(path string) []string {
	return strings.FieldsFunc(path, func(r rune) bool { return r == '/' })
}
