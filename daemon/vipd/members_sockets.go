package vipd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"time"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/daemon/forwarder"
	"headgate/group/gossip"
	"headgate/vip/heartbeat"
	"headgate/vip/speaker"
)

// localHost has the facts about this host that go into its gossip metadata.
type localHost struct {
	ownAddresses      func() []netip.Addr // on the VIPs' networks
	interfacesChanged <-chan struct{}     // signals that ownAddresses may have changed
	floating          *floatingIPs        // nil without vip.hook
}

// openMembers opens the ports of gossip and of the heartbeats, or neither.
func openMembers(c config.Config, host string, secrets []gossip.Secret, log *slog.Logger, local localHost) (*members, error) {
	// The daemon uses this folder too, so it is readable by others. The keyring file in it has the mode 0600.
	if err := os.MkdirAll(c.StateDir, 0o755); err != nil {
		return nil, fmt.Errorf("stateDir: %w", err)
	}
	paths := vipclient.PathsOf(c)
	m := &members{
		localHost: local, log: log.With("component", "members"), known: map[string]member{}, expected: c.Gossip.CountOtherMembers(host),
		events: make(chan speaker.MemberEvent), metadataChanged: make(chan struct{}, 1),
	}
	var err error
	m.gossip, err = gossip.New(gossip.Config{
		Cluster: c.Gossip.Cluster, Host: host, Bind: c.Gossip.Listen, Peers: c.Gossip.Peers, Secrets: secrets, Keyring: paths.Keyring,
		MTU: c.Gossip.MTU, JoinInterval: time.Second, SpansWAN: !c.UsesVIPs(),
		OnKeys: m.keys.setSecrets, Log: log.With("component", "gossip"),
	})
	if err != nil {
		return nil, err
	}
	if err := m.openHeartbeats(c, host, log); err != nil {
		return nil, errors.Join(err, m.gossip.Close())
	}
	m.history = loadMemberHistory(paths.Members, m.gossip.Members, m.log)
	m.publishMetadata()
	return m, nil
}

func (m *members) openHeartbeats(c config.Config, host string, log *slog.Logger) (err error) {
	listen := c.VIP.Listen
	if listen.Addr().IsUnspecified() {
		listen = netip.AddrPortFrom(m.ownIP(), listen.Port())
	}
	m.heartbeatPort = listen.Port()
	// The detector warns if no Ethernet heartbeats arrive on a required link. With BGP or floating IPs, the hosts need not share an Ethernet
	// segment, so no link is required then.
	var requiredLinks []string
	if c.VIP.LinkHeartbeat && len(c.BGP.Peers) == 0 && m.floating == nil {
		requiredLinks = c.VIP.Interfaces()
	}
	m.detector, err = heartbeat.New(heartbeat.Config{
		Host: host, Keys: m.keys.forLabel(heartbeatLabel), Listen: listen, Interfaces: requiredLinks,
		Interval: c.HeartbeatInterval(), Misses: c.VIP.Misses, Log: log.With("component", "detect"),
	})
	if err != nil {
		return err
	}
	m.addOptionalHeartbeatLinks(c)
	m.keys.attachDetector(m.detector, log)
	return nil
}

// addOptionalHeartbeatLinks sends Ethernet heartbeats on the interfaces of all VIPs, so that the hosts can hand over addresses even if one
// of these networks is their only working connection. The detector does not warn if none arrive there.
func (m *members) addOptionalHeartbeatLinks(c config.Config, serviceVIPs ...speaker.VIP) {
	if m != nil && c.VIP.LinkHeartbeat {
		m.detector.AddInterfaces(append(c.OnLinkVIPs().Interfaces(), forwarder.InterfacesOf(serviceVIPs)...))
	}
}

// ownIP returns the gossip address, which is never a VIP.
func (m *members) ownIP() netip.Addr { return m.gossip.Address().Addr() }

// speakerEvents returns nil on a single host.
func (m *members) speakerEvents() <-chan speaker.MemberEvent {
	if m == nil {
		return nil
	}
	return m.events
}

func (m *members) tasks() []func(context.Context) error {
	return []func(context.Context) error{m.gossip.Run, m.detector.Run, m.run, m.history.run}
}

func (m *members) close() error {
	return errors.Join(m.gossip.Close(), ignoreClosed(m.detector.Close()))
}
