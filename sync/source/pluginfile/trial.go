package pluginfile

import (
	"context"
	"regexp"
	"strconv"

	"headgate/gateway/snapshot"
)

// Loader is the proxy. Only it knows all rules of its Lua, and what a plugin does while it is loaded.
type Loader interface {
	// LoadPlugin returns the error of Lua, or "". err means that the proxy has not said.
	LoadPlugin(ctx context.Context, name, source string, hooks []string) (verdict string, err error)
}

var placed = regexp.MustCompile(`(?s)^[\w-]+\.lua(?::(\d+))?: (.*)`)

// Try has the proxy load a plugin and forget it. It returns the mistake, if there is one, and whether the proxy has answered.
func Try(ctx context.Context, proxy Loader, p *snapshot.Plugin) (mistake *Error, answered bool) {
	verdict, err := proxy.LoadPlugin(ctx, p.Name, p.Source, p.Hooks)
	if err != nil || verdict == "" {
		return nil, err == nil //nolint:nilerr // no answer is no mistake of the plugin
	}
	mistake = &Error{Origin: p.Origin, Message: verdict}
	if parts := placed.FindStringSubmatch(verdict); parts != nil {
		mistake.Line, _ = strconv.Atoi(parts[1]) // 0 without one
		mistake.Message = parts[2]
	}
	return mistake, true
}
