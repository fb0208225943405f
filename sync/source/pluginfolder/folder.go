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
	// proxy loads a new version on trial, to find errors before it is served. It is nil in commands that only read the folder.
	proxy pluginfile.Loader
	// isBeingWritten reports whether a program is writing a file; it may be nil.
	isBeingWritten func(path string) bool

	pluginsByName map[string]*pluginState
	fault         *snapshot.Fault
}

type pluginState struct {
	// lastGood is the last version that the proxy has loaded successfully, or nil.
	lastGood *snapshot.Plugin
	// newest is the version in the file, or nil if that has an error. While it differs from lastGood, it has not been tested yet.
	newest *snapshot.Plugin
	// text is the content of the file when it was last parsed.
	text    string
	loadErr *pluginfile.Error // why the file cannot be read, parsed or loaded; otherwise nil
}

// The untested version is served only if there is no last good one, for example because the proxy has not started yet.
func (s *pluginState) served() *snapshot.Plugin {
	if s.lastGood != nil {
		return s.lastGood
	}
	return s.newest
}

func lastGoodPath(stateDir string) string { return filepath.Join(stateDir, "plugins.json") }

// good has the Lua source of each plugin, by name.
func newFolder(path string, good map[string]string) *folder {
	f := &folder{path: path, pluginsByName: map[string]*pluginState{}}
	for name, source := range good {
		if p, loadErr := pluginfile.Parse(name, f.pathOf(name), []byte(source)); loadErr == nil {
			f.pluginsByName[name] = &pluginState{lastGood: p}
		}
	}
	return f
}

// Read adds the plugins of a folder to a snapshot, as the daemon would. It does not test them in the proxy, and writes nothing.
func Read(ctx context.Context, path, stateDir string, base *snapshot.Snapshot) *snapshot.Snapshot {
	if path == "" {
		return base
	}
	// The error is ignored, because the user may lack the permission to read the file.
	good, _ := statefile.Read(lastGoodPath(stateDir), statefile.JSON[map[string]string])
	f := newFolder(path, good)
	f.scan(ctx)
	return base.WithPlugins(f.pluginsAndFaults())
}

func (f *folder) pathOf(name string) string { return filepath.Join(f.path, name+pluginfile.Extension) }

// If the folder cannot be read, the known plugins stay unchanged.
func (f *folder) scan(ctx context.Context) {
	files, err := adminfile.List(f.path, pluginfile.Extension)
	f.fault = nil
	if err != nil {
		f.fault = &snapshot.Fault{
			Origin: f.path, Message: fmt.Sprintf("the folder of plugins is not read: %v; the plugins stay as they were", err),
		}
		return
	}
	found := map[string]bool{}
	for _, entry := range files {
		name := strings.TrimSuffix(entry, pluginfile.Extension)
		found[name] = true
		f.scanFile(ctx, name)
	}
	maps.DeleteFunc(f.pluginsByName, func(name string, _ *pluginState) bool { return !found[name] })
}

func (f *folder) scanFile(ctx context.Context, name string) {
	if f.pluginsByName[name] == nil {
		f.pluginsByName[name] = &pluginState{}
	}
	state := f.pluginsByName[name]
	path := f.pathOf(name)
	// One extra byte is read, so that the parser notices a file that is too large.
	text, err := adminfile.Read(path, pluginfile.MaxBytes+1)
	switch {
	case f.isBeingWritten != nil && f.isBeingWritten(path):
		return // the file is scanned again when the writer closes it
	case err != nil:
		*state = pluginState{lastGood: state.lastGood, loadErr: &pluginfile.Error{Origin: path, Message: "the file is not read: " + err.Error()}}
	case string(text) != state.text || state.text == "": // state.text is also "" before the first parse
		state.text = string(text)
		state.newest, state.loadErr = pluginfile.Parse(name, path, text)
	}
	switch {
	case state.newest == nil:
	case state.lastGood != nil && state.lastGood.Source == state.newest.Source:
		// The file has the last good version. Use the same pointer in both fields, so that it does not count as untested.
		state.newest = state.lastGood
	case f.proxy == nil: // it cannot be tested, so accept it
		state.lastGood = state.newest
	default:
		loadErr, responded := pluginfile.TryLoad(ctx, f.proxy, state.newest)
		if loadErr != nil {
			state.newest = nil
			state.loadErr = loadErr
		} else if responded { // if the proxy has not responded, the next scan tests the version again
			state.lastGood = state.newest
		}
	}
}

func (f *folder) hasUntestedVersion() bool {
	for _, plugin := range f.pluginsByName {
		if plugin.newest != nil && plugin.newest != plugin.lastGood {
			return true
		}
	}
	return false
}

func (f *folder) pluginsAndFaults() (plugins []*snapshot.Plugin, faults []snapshot.Fault) {
	if f.fault != nil {
		faults = append(faults, *f.fault)
	}
	for _, name := range slices.Sorted(maps.Keys(f.pluginsByName)) {
		plugin := f.pluginsByName[name]
		consequence := "; until it is fixed, the routes that use the plugin fail closed"
		if p := plugin.served(); p != nil {
			plugins = append(plugins, p)
			consequence = "; the last good version of the plugin is still served"
		}
		if plugin.loadErr != nil {
			faults = append(faults, snapshot.Fault{
				Origin: plugin.loadErr.Place(), Kind: "Plugin", Key: snapshot.Key{Name: name},
				Message: plugin.loadErr.Message + consequence, Consequence: consequence, KeepsLastGood: plugin.served() != nil,
			})
		}
	}
	return plugins, faults
}

func (f *folder) lastGoodSources() map[string]string {
	sources := map[string]string{}
	for name, plugin := range f.pluginsByName {
		if plugin.lastGood != nil {
			sources[name] = plugin.lastGood.Source
		}
	}
	return sources
}
