// Package includes reads the administrator's files of custom nginx directives, finds out which of them nginx accepts, and stores their last
// good versions (docs/operations/nginx-directives.md).
package includes

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"headgate/gateway/nginxconf"
	"headgate/internal/adminfile"
	"headgate/internal/statefile"
	"headgate/internal/textfile"
)

const (
	suffix       = ".conf"
	maxFileBytes = 4 << 20
)

// Set is a list of files in the order in which nginx reads them: by nginx context (main, http, server, location), and then by name.
type Set []nginxconf.Include

func compareByContextAndName(a, b nginxconf.Include) int {
	contexts := nginxconf.Contexts()
	byContext := cmp.Compare(slices.Index(contexts, a.Context), slices.Index(contexts, b.Context))
	return cmp.Or(byContext, strings.Compare(a.Name, b.Name))
}

// Equal compares the names of the copies that nginx reads, which contain a hash of the contents.
func (s Set) Equal(other Set) bool {
	return slices.EqualFunc(s, other, func(a, b nginxconf.Include) bool { return a.CopyName() == b.CopyName() })
}

func (s Set) has(file nginxconf.Include) bool {
	return slices.ContainsFunc(s, func(include nginxconf.Include) bool { return compareByContextAndName(include, file) == 0 })
}

// An empty Hash removes the file.
func (s Set) with(file nginxconf.Include) Set {
	next := slices.DeleteFunc(slices.Clone(s), func(include nginxconf.Include) bool { return compareByContextAndName(include, file) == 0 })
	if file.Hash != "" {
		next = append(next, file)
		slices.SortFunc(next, compareByContextAndName)
	}
	return next
}

func pathOf(dir string, include nginxconf.Include) string {
	return filepath.Join(dir, string(include.Context), include.Name)
}

// readAll reads the files below dir, which has one folder per nginx context, as in dir/http/gzip.conf. For a file or folder that is
// unreadable or invalid, it returns the versions in lastGood, and adds a message to refused.
func readAll(dir string, lastGood Set) (files Set, refused []string) {
	keepLastGood := func(path string, cause error, isAffected func(nginxconf.Include) bool) {
		refused = append(refused, fmt.Sprintf("%s: %v", path, cause))
		for _, include := range lastGood {
			if isAffected(include) {
				files = append(files, include)
			}
		}
	}
	misplaced, err := adminfile.List(dir, suffix)
	if err != nil {
		keepLastGood(dir, err, func(nginxconf.Include) bool { return true })
		return files, refused
	}
	for _, context := range nginxconf.Contexts() {
		folder := filepath.Join(dir, string(context))
		names, err := adminfile.List(folder, suffix)
		if err != nil {
			keepLastGood(folder, err, func(include nginxconf.Include) bool { return include.Context == context })
		}
		for _, name := range names {
			path := filepath.Join(folder, name)
			if include, err := readFile(path, context); err != nil {
				keepLastGood(path, err, func(include nginxconf.Include) bool { return include.Context == context && include.Name == name })
			} else {
				files = append(files, include)
			}
		}
	}
	for _, name := range misplaced {
		refused = append(refused, filepath.Join(dir, name)+": it is not in the folder of an nginx context; "+
			"move it to one of the folders main, http, server and location")
	}
	return files, refused
}

func readFile(path string, context nginxconf.Context) (nginxconf.Include, error) {
	text, err := adminfile.Read(path, maxFileBytes+1) // The extra byte reveals a file that is too large.
	if err != nil {
		return nginxconf.Include{}, err
	}
	if len(text) > maxFileBytes {
		return nginxconf.Include{}, errors.New("it is larger than 4 MiB; split it")
	}
	text, err = textfile.Decode(text)
	if err != nil {
		return nginxconf.Include{}, err
	}
	return nginxconf.NewInclude(context, filepath.Base(path), text)
}

type storedFile struct {
	Context nginxconf.Context `json:"context"`
	Name    string            `json:"name"`
	Hash    string            `json:"hash"`
	Text    []byte            `json:"text"`
}

// Load returns the set that Save stored. It writes nothing, so the proxy's systemd unit may call it too.
func Load(path string) (Set, error) {
	files, err := statefile.Read(path, statefile.JSON[[]storedFile])
	var s Set
	for _, f := range files {
		s = append(s, nginxconf.RestoreInclude(f.Context, f.Name, f.Hash, f.Text))
	}
	return s, err
}

// Save stores the files that nginx runs with, for the next boot and as their last good versions.
func (s Set) Save(path string) error {
	if len(s) == 0 {
		return statefile.Remove(path)
	}
	files := make([]storedFile, len(s))
	for i, file := range s {
		files[i] = storedFile{Context: file.Context, Name: file.Name, Hash: file.Hash, Text: file.Text}
	}
	return statefile.Save(path, files, 0o640)
}
