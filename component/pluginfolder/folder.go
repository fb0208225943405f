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

// folder tracks the Lua plugins in the administrator's folder. It keeps the last good version of each plugin, so that a broken edit
// does not take the plugin away.
type folder struct {
	path string
	// proxy test-loads new versions. It is nil in commands that only read the folder.
	proxy pluginfile.Loader
	// writing reports whether a program is writing a file; it may be nil.
	writing func(path string) bool

	files map[string]*file // by the name of the plugin
	fault *snapshot.Fault  // why the folder cannot be read
}

type file struct {
	// good is the last version that the proxy has loaded successfully. newest is the version in the file, if it has no known error. Both
	// may be nil.
	good, newest *snapshot.Plugin
	// text is the content of the file when it was last parsed.
	text    string
	mistake *pluginfile.Error
}

// served returns the last good version. If there is none, for example because the proxy has not started yet, it returns the untested
// version.
func (f *file) served() *snapshot.Plugin {
	if f.good != nil {
		return f.good
	}
	return f.newest
}

// goodFile returns the path of the file that stores the source of each plugin's last good version, so that it survives a restart.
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

// Read adds the plugins of a folder to a snapshot, as the daemon would. It does not test them in the proxy, and writes nothing.
func Read(ctx context.Context, path, stateDir string, base *snapshot.Snapshot) *snapshot.Snapshot {
	if path == "" { // a daemon of an older release reports no plugin folder
		return base
	}
	// ignore the error, because the user may lack permission
	good, _ := statefile.Read(goodFile(stateDir), statefile.JSON[map[string]string])
	f := newFolder(path, good)
	f.scan(ctx)
	return base.WithPlugins(f.content())
}

func (f *folder) pathOf(name string) string { return filepath.Join(f.path, name+pluginfile.Extension) }

// scan reads all plugin files. If the folder cannot be read, the known plugins stay unchanged.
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

// scanFile reads and parses one plugin, and lets the proxy test-load a new version.
func (f *folder) visit(ctx context.Context, name string) {
	if f.files[name] == nil {
		f.files[name] = &file{}
	}
	known, path := f.files[name], f.pathOf(name)
	switch text, err := adminfile.Read(path, pluginfile.MaxBytes+1); {
	case f.writing != nil && f.writing(path):
		return // the file is scanned again when the writer closes it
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

// hasUntested reports whether a new version still has to be tested by the proxy.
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
