package config_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"headgate/config"
)

func loadGroup(t *testing.T, keyFile, rest string) (config.Config, error) {
	t.Helper()
	text := "gossip: {members: [10.99.0.1, 10.99.0.2], keyFile: " + keyFile + "}\n" + rest
	return config.Host{}.LoadText("headgate.yaml", []byte(text), nil, config.SourceOptional)
}

func TestMembersAndAKeyMakeAGroup(t *testing.T) {
	key := filepath.Join(t.TempDir(), "gossip.key")
	const vip = "vip: {interface: eth0, addresses: [192.0.2.10]}"
	if c, err := loadGroup(t, key, ""); err != nil || c.InGroup() || !c.MembersLackKey {
		t.Errorf("leftover members without a key: in a group: %t, error: %v", c.InGroup(), err)
	}
	if c, _ := loadGroup(t, key, vip); !c.InGroup() || c.HeartbeatInterval() != 0 || c.FlowPort() == 0 || c.ProxyTimeout() >= time.Second {
		t.Errorf("a host with a VIP must stay in its group, with the timers of a LAN: %+v", c.VIP)
	}
	if err := os.WriteFile(key, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if c, _ := loadGroup(t, key, ""); !c.InGroup() || c.HeartbeatInterval() != time.Second || c.FlowPort() != 0 {
		t.Errorf("members alone: in a group: %t, heartbeat %v, flow port %d", c.InGroup(), c.HeartbeatInterval(), c.FlowPort())
	}
	if c, _ := loadGroup(t, key, "vip: {heartbeat: 200ms}"); c.HeartbeatInterval() != 200*time.Millisecond {
		t.Errorf("the configured heartbeat has become %v", c.HeartbeatInterval())
	}
}

func TestPublishedHosts(t *testing.T) {
	c, err := loadGroup(t, "/none", `publish: {addresses: [192.0.2.20], hosts: ["e1=2001:DB8::0001", e2=192.0.2.20]}`)
	if got := strings.Join(c.Publish.All(), " "); err != nil || got != "192.0.2.20 2001:db8::1" {
		t.Errorf("published: %s, error: %v", got, err)
	}
	for text, message := range map[string]string{
		"publish: {hosts: [nonsense]}":      `publish.hosts[0]: "nonsense" is not HOST=ADDRESS`,
		"publish: {hosts: [e1=0.0.0.0]}":    "not an address that clients can reach",
		"publish: {hosts: ['e1=a.test:1']}": "without a port",
		"loadBalancer: {onHosts: true}":     "loadBalancer.onHosts: no IP address is published",
	} {
		if _, err := loadGroup(t, "/none", text); err == nil || !strings.Contains(err.Error(), message) {
			t.Errorf("%s: got %v, want %q", text, err, message)
		}
	}
}
