package backup

import (
	"path/filepath"
	"slices"
	"strings"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/internal/statefile"
	"headgate/sync/assemble"
)

// stateFolder decides which files in the daemon's stateDir go into a backup. Every file that is not excluded here is included, so a
// new kind of state file is never forgotten.
type stateFolder struct {
	path     string
	excluded []string
	hostOnly []string // backed up, but restored only on the same host
}

func stateFolderOf(c config.Config) stateFolder {
	paths := assemble.PathsOf(c)
	vipPaths := vipclient.PathsOf(c)
	inStateDir := func(name string) string { return filepath.Join(c.StateDir, name) }

	// These files are caches and working data, which the daemon rebuilds from the cluster and the other hosts. Examples are the proxy's
	// routing state and the IP routes to pods. Old versions would do harm, because a pod's address may belong to another pod by now.
	rebuilt := []string{
		paths.StateLog, paths.AppliedConf, paths.Streams, paths.LossGuardCounts, paths.Gateways, paths.Countries, paths.WebhookKeys, paths.Bodies,
		vipPaths.Routes, vipPaths.Services, inStateDir("expected-files.json"),
		paths.ServedCluster, inStateDir("clusters/endpoints"), paths.HomeCopy,
		paths.Quarantine, paths.HostNames,
	}
	// Another machine may have an interface of the same name that is meant to have no address.
	rebuilt = append(rebuilt, vipPaths.Interfaces)
	// These are the last good copies of the nginx directives, the plugins and headgate.yaml. The daemon's unprivileged user writes them, so
	// they are not trusted. A restored host uses the originals instead, which root owns.
	lastGoodCode := []string{paths.Includes, inStateDir(pluginCopies), assemble.AcceptedConfigFile(c.StateDir)}

	return stateFolder{
		path:     c.StateDir,
		excluded: slices.Concat(rebuilt, lastGoodCode),
		hostOnly: []string{inStateDir("credentials.json"), inStateDir("default.crt"), inStateDir("default.key")},
	}
}

const pluginCopies = "plugins.json"

// isAppliedPlugin reports whether an entry is the folder of a plugin that `headgate apply` has stored. The folder is named like the
// plugin's file, such as banner.lua. Such a plugin has no other copy, so a backup includes it although the daemon's user could have changed
// it.
func (s stateFolder) isAppliedPlugin(e Entry) bool {
	return e.isFolder() && filepath.Dir(e.Path) == filepath.Join(s.path, "applied-manifests") && filepath.Ext(e.Path) == ".lua"
}

func (s stateFolder) excludes(path string) bool {
	if !isAtOrBelow(path, s.path) {
		return false
	}
	isTemporary := strings.HasPrefix(filepath.Base(path), ".") || strings.HasSuffix(path, ".lock")
	damagedSuffix := statefile.AsidePath("") // The daemon appends this suffix when it sets a damaged file aside.
	return isTemporary || strings.HasSuffix(path, damagedSuffix) || isAtOrBelow(path, s.excluded...)
}

// isHostOnly reports whether a path holds credentials of one host, which must not become valid on another.
func (s stateFolder) isHostOnly(path string) bool { return slices.Contains(s.hostOnly, path) }
