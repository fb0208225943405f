package pluginfolder

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"headgate/gateway/snapshot"
	"headgate/internal/adminfile"
	"headgate/internal/statefile"
	"headgate/sync/source/pluginfile"
)

// folder is what the files last said.
type folder struct {
	path string
	// proxy is nil where the folder is only looked at.
	proxy pluginfile.Loader
	// writing reports whether a program is writing a file; it may be nil.
	writing func(path string) bool

	files map[string]*file // by the name of the plugin
	fault *snapshot.Fault  // why the folder cannot be read
}

type file struct {
	// good is the newest version that the proxy has loaded, and newest the one in the file, unless that has a mistake. Both may be nil.
	good, newest *snapshot.Plugin
	// text is what newest or mistake were made of.
	text    string
	mistake *pluginfile.Error
}

// served prefers a version that is known to load. A proxy that is yet to start cannot say so of any.
func (f *file) served() *snapshot.Plugin {
	if f.good != nil {
		return f.good
	}
	return f.newest
}

// goodFile holds the sources of the good versions by name, so that a restart does not lose one that its file no longer has.
func goodFile(stateDir string) string { return filepath.Join(stateDir, "plugins.json") }

func newFolder(path string, good map[string]string) *folder {
	f := &folder{path: path, files: map[string]*file{}}
	for name, source := range good {
		if p, mistake := pluginfile.Parse(name, f.pathOf(name), []byte(source)); mistake == nil {
			f.files[name] = &file{good: p}
		}
	}
	return f
}

// Read lays the plugins of a folder over a snapshot, as the daemon would. It asks no proxy, and writes nothing.
func Read(ctx context.Context, path, stateDir string, base *snapshot.Snapshot) *snapshot.Snapshot {
	if path == "" { // as a daemon of an older release says
		return base
	}
	good, _ := statefile.Read(goodFile(stateDir), statefile.JSON[map[string]string]) // not every user may read it
	f := newFolder(path, good)
	f.scan(ctx)
	return base.WithPlugins(f.content())
}

func (f *folder) pathOf(name string) string { return filepath.Join(f.path, name+pluginfile.Extension) }

// scan reads all files. If the folder cannot be read, all stays as it was.
func (f *folder) scan(ctx context.Context) {
	files, err := adminfile.List(f.path, pluginfile.Extension)
	if f.fault = nil; err != nil {
		f.fault = &snapshot.Fault{Origin: f.path, Message: fmt.Sprintf("the folder of plugins is not read: %v; the plugins stay as they were", err)}
		return
	}
	found := map[string]bool{}
	for _, entry := range files {
		name := strings.TrimSuffix(entry, pluginfile.Extension)
		found[name] = true
		f.visit(ctx, name)
	}
	maps.DeleteFunc(f.files, func(name string, _ *file) bool { return !found[name] })
}

func (f *folder) visit(ctx context.Context, name string) {
	if f.files[name] == nil {
		f.files[name] = &file{}
	}
	known, path := f.files[name], f.pathOf(name)
	switch text, err := adminfile.Read(path, pluginfile.MaxBytes+1); {
	case f.writing != nil && f.writing(path):
		return // an event follows when it is closed
	case err != nil:
		*known = file{good: known.good, mistake: &pluginfile.Error{Origin: path, Message: "the file is not read: " + err.Error()}}
	case string(text) != known.text || known.text == "":
		known.text = string(text)
		known.newest, known.mistake = pluginfile.Parse(name, path, text)
	}
	switch {
	case known.newest == nil:
	case known.good != nil && known.good.Source == known.newest.Source:
		known.newest = known.good
	case f.proxy == nil:
		known.good = known.newest
	default:
		if mistake, answered := pluginfile.Try(ctx, f.proxy, known.newest); mistake != nil {
			known.newest = nil
			known.mistake = mistake
		} else if answered {
			known.good = known.newest
		}
	}
}

// untried reports whether the proxy has yet to say if it can load a file.
func (f *folder) untried() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(f.files)), func(one *file) bool { return one.newest != nil && one.newest != one.good })
}

func (f *folder) content() (plugins []*snapshot.Plugin, faults []snapshot.Fault) {
	if f.fault != nil {
		faults = append(faults, *f.fault)
	}
	for _, name := range slices.Sorted(maps.Keys(f.files)) {
		one := f.files[name]
		meanwhile := "; until it is fixed, the routes that use the plugin are closed"
		if p := one.served(); p != nil {
			plugins = append(plugins, p)
			meanwhile = "; the last good version of the plugin is still served"
		}
		if one.mistake != nil {
			faults = append(faults, snapshot.Fault{
				Origin: one.mistake.Place(), Kind: "Plugin", Key: snapshot.Key{Name: name},
				Message: one.mistake.Message + meanwhile, Consequence: meanwhile, LastGood: one.served() != nil,
			})
		}
	}
	return plugins, faults
}

// goodSources gives the content of goodFile.
func (f *folder) goodSources() map[string]string {
	sources := map[string]string{}
	for name, one := range f.files {
		if one.good != nil {
			sources[name] = one.good.Source
		}
	}
	return sources
}
