package vipd

import (
	"fmt"
	"testing"
	"time"

	"headgate/group/gossip"
)

func TestTheErrorOfAHookSaysWhatHappened(t *testing.T) {
	for _, c := range []struct {
		script  string
		timeout time.Duration
		want    string
	}{
		{`echo fine`, time.Minute, "<nil>"},
		{`echo first; printf 'the token\thas expired\n\n' >&2; exit 22`, time.Minute, "exit status 22: the token has expired"},
		{`sleep 100`, time.Millisecond, "killed after 1ms (vip.hookTimeout)"},
	} {
		if got := fmt.Sprint(runHook(t.Context(), []string{"/bin/sh", "-c", c.script}, c.timeout)); got != c.want {
			t.Errorf("%s: got %q, want %q", c.script, got, c.want)
		}
	}
}

// Each host publishes a line of metadata by gossip: its heartbeat port, some flags, and its addresses. The flag "hook" means that the host
// has a command that moves floating IPs.
func TestMetadataSaysWhetherAMemberHasAHook(t *testing.T) {
	const defaultHeartbeatPort = 7947
	for meta, lacksHook := range map[string]bool{
		"vip=7947 192.0.2.1":      true,
		"vip=7947 hook 192.0.2.1": false,
		"":                        false, // without metadata, the host may have a hook, so a drain must wait for that hook
	} {
		if got := parseMember(gossip.Member{Meta: []byte(meta)}, defaultHeartbeatPort).lacksHook; got != lacksHook {
			t.Errorf("%q: lacksHook is %t", meta, got)
		}
	}
}
