package servedstate

import (
	"log/slog"
	"testing"

	"headgate/component"
	"headgate/config"
)

func TestReloadUpdatesTheNumberOfConfiguredPartners(t *testing.T) {
	var current config.Config
	host := &component.Host{Name: "edge1", Log: slog.New(slog.DiscardHandler), CurrentConfig: func() *config.Config { return &current }}
	hooks, monitor := Component(host, Daemon{}, nil)
	if hooks.Reconfigure == nil {
		t.Fatal("the component ignores reloads")
	}
	for _, members := range [][]string{{"edge1", "edge2", "edge3"}, {"edge1"}} {
		current.Gossip.Peers = members
		hooks.Reconfigure(&current)
		if want := len(members) - 1; monitor.configuredPartners != want {
			t.Errorf("members %v: got %d partners, want %d", members, monitor.configuredPartners, want)
		}
	}
}
