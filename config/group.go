package config

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"
)

// UsesVIPs reports whether the host has addresses that can move to another host: configured ones, or those of a pool.
func (c Config) UsesVIPs() bool { return len(c.VIP.All()) > 0 || c.LoadBalancer.HasPools() }

// InGroup reports whether the host gossips with other hosts.
func (c Config) InGroup() bool { return len(c.Gossip.Peers) > 0 && !c.MembersLackKey }

// NeedsSpeaker reports whether the VIP process must grade this host, for its VIPs or for its group.
func (c Config) NeedsSpeaker() bool { return c.UsesVIPs() || c.InGroup() }

// membersLackKey recognizes members that may be left over from a former group. They must not keep a host without VIPs from starting.
// A host with VIPs never runs alone instead, because it would take them beside their owner.
func (c Config) membersLackKey() bool {
	if len(c.Gossip.Peers) == 0 || c.UsesVIPs() {
		return false
	}
	_, err := os.Stat(c.Gossip.KeyFile)
	return errors.Is(err, fs.ErrNotExist)
}

// DescribeIgnoredMembers explains MembersLackKey to the administrator.
func (c Config) DescribeIgnoredMembers() string {
	return fmt.Sprintf("gossip.members is ignored, because %s does not exist: remove the members, or copy the key from one of them and "+
		"run 'systemctl restart headgate-vip headgate'", c.Gossip.KeyFile)
}

// A group without VIPs may span a WAN, and has nothing that must move quickly.
const timerWithoutVIPs = time.Second

// HeartbeatInterval returns 0 if the interval depends on the scheduler.
func (c Config) HeartbeatInterval() time.Duration {
	if c.VIP.Heartbeat == 0 && !c.UsesVIPs() {
		return timerWithoutVIPs
	}
	return time.Duration(c.VIP.Heartbeat)
}

// ProxyTimeout is how long the proxy may be unresponsive before the group is told.
func (c Config) ProxyTimeout() time.Duration {
	if !c.UsesVIPs() {
		return max(time.Duration(c.VIP.ProxyTimeout), timerWithoutVIPs)
	}
	return time.Duration(c.VIP.ProxyTimeout)
}

// FlowPort returns 0 if the hosts copy no connections. Without VIPs, no other host could continue one.
func (c Config) FlowPort() uint16 {
	if !c.UsesVIPs() {
		return 0
	}
	return uint16(c.VIP.FlowPort)
}
