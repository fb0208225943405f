package pluginfolder

import "headgate/component"

// Component connects the plugin folder to the daemon. If a plugin cannot be loaded and has no last good version, it is missing from the
// snapshot, and the routes that reference it fail closed.
func Component(h *component.Host) component.Component {
	source := New(Config{
		Path:     h.Config.PluginDir,
		StateDir: h.Config.StateDir,
		Proxy:    h.Proxy,
		Logger:   h.Log.With("component", "plugins"),
	})
	return component.Component{
		Name:    "plugins",
		Tasks:   []component.Task{{Run: source.Run}},
		Stop:    component.StopWithSources,
		Layer:   source,
		CatchUp: source.Rescan,
	}
}
