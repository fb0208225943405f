package vipd

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"headgate/group/gossip"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
	"headgate/vip/dsr"
	"headgate/vip/election"
	"headgate/vip/heartbeat"
	"headgate/vip/speaker"
)

// members connects the three layers that track the other edge hosts. Gossip discovers them, the heartbeat detector notices when
// they fail, and the speaker, which is the state machine of the virtual IPs (VIPs), moves the VIPs accordingly. members also publishes
// this host's gossip metadata.
//
// A single host has no members. Otherwise gossip and the detector are both open, and use the same secrets.
type members struct {
	localHost
	gossip            *gossip.Gossip
	detector          *heartbeat.Detector
	keys              keys
	heartbeatPort     uint16
	expected          int // the number of other hosts in gossip.members
	events            chan speaker.MemberEvent
	history           *memberHistory
	log               *slog.Logger
	dsrManager        *dsr.Manager  // adds words to the metadata; must be set before run
	metadataChanged   chan struct{} // signals that the metadata for direct server return has changed; capacity 1
	publishedMetadata string

	mu    sync.Mutex // guards known
	known map[string]member
}

// member is a host that gossip has reported at some time. It stays monitored after gossip has lost it, because gossip may be blocked
// while heartbeats still get through.
type member struct {
	gossipAddress    netip.AddrPort
	heartbeatAddress netip.AddrPort // where its heartbeat detector listens
	linkAddresses    []netip.Addr   // its own addresses on the VIPs' networks; see linkAddressesOf
	lostAt           time.Time      // when gossip lost the host, or zero

	lacksHook bool // its metadata says that it has no vip.hook; false while that is unknown
}

// forgetAfter is how long a host is remembered after gossip has lost it, unless it must be monitored further.
const forgetAfter = 10 * time.Minute

// metadataPrefix begins a host's gossip metadata, which is a short text that gossip delivers to all other hosts. An example is
// "vip=7947 hook 192.0.2.1 fe80::1". It has the heartbeat port, then feature flags, and then the host's own addresses on the VIPs'
// networks. Hosts ignore words that they do not know.
const metadataPrefix = "vip="

// metadataInterval is how often this host checks whether its addresses have changed.
const metadataInterval = 10 * time.Second

func (m *members) publishMetadata() {
	text := metadataPrefix + strconv.Itoa(int(m.heartbeatPort))
	if m.dsrManager != nil {
		text = strings.TrimSpace(text + " " + m.dsrManager.Metadata())
	}
	if m.floating != nil {
		text += " " + hookCapability
	}
	for _, a := range m.ownAddresses() {
		// Gossip limits the size of the metadata, so leave out the addresses that do not fit.
		if longer := text + " " + a.String(); len(longer) <= gossip.MaxMeta {
			text = longer
		}
	}
	if text == m.publishedMetadata {
		return
	}
	if err := m.gossip.SetMeta([]byte(text)); err != nil {
		m.log.Error("the others do not hear where the heartbeats go", "err", err)
		return
	}
	m.publishedMetadata = text
}

func (m *members) requestPublish() { wakeup.Send(m.metadataChanged) }

func parseMember(reported gossip.Member, defaultPort uint16) member {
	parsed := member{gossipAddress: reported.Address, heartbeatAddress: netip.AddrPortFrom(reported.Address.Addr(), defaultPort)}
	text, found := strings.CutPrefix(string(reported.Meta), metadataPrefix)
	words := strings.Fields(text)
	if !found || len(words) == 0 {
		return parsed
	}
	if n, err := strconv.ParseUint(words[0], 10, 16); err == nil && n > 0 {
		parsed.heartbeatAddress = netip.AddrPortFrom(reported.Address.Addr(), uint16(n))
	}
	parsed.lacksHook = !slices.Contains(words, hookCapability)
	for _, w := range words[1:] {
		if a, err := netip.ParseAddr(w); err == nil { // The other words are flags.
			parsed.linkAddresses = append(parsed.linkAddresses, a)
		}
	}
	return parsed
}

func (m *members) find(host string) member {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.known[host]
}

func (m *members) linkAddressesOf(host string) []netip.Addr { return m.find(host).linkAddresses }

func (m *members) gossipIPOf(host string) netip.Addr { return m.find(host).heartbeatAddress.Addr() }

func (m *members) run(ctx context.Context) error {
	metadataDue := tick.After(metadataInterval)
	for {
		m.syncDetector(ctx)
		select {
		case <-ctx.Done():
			return nil
		case <-m.gossip.Changed():
			m.dsrManager.Wake() // The manager reads the metadata of the other hosts, which may have changed.
			wakeup.Send(m.history.changed)
		case <-m.metadataChanged:
			m.publishMetadata()
		case <-tick.After(time.Second): // Sync at least once a second, so that lost hosts expire.
		case <-m.interfacesChanged:
			m.publishMetadata()
		case <-metadataDue:
			metadataDue = tick.After(metadataInterval)
			m.publishMetadata()
		case e := <-m.detector.Events():
			m.forwardEvent(ctx, e)
		}
	}
}

func (m *members) updateKnownHosts(now time.Time) (hosts []heartbeat.Member, forgotten []string, changed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before := maps.Clone(m.known)
	for name, entry := range m.known {
		if entry.lostAt.IsZero() {
			entry.lostAt = now
			m.known[name] = entry
		}
	}
	for _, g := range m.gossip.Members() {
		m.known[g.Name] = parseMember(g, m.heartbeatPort)
	}
	for name, entry := range m.known {
		lostLongAgo := !entry.lostAt.IsZero() && now.Sub(entry.lostAt) > forgetAfter
		if lostLongAgo && !mustMonitor(name, m.detector.Status(), m.expected) {
			delete(m.known, name)
			forgotten = append(forgotten, name)
		}
	}
	changed = !maps.EqualFunc(before, m.known, func(a, b member) bool { return a.heartbeatAddress == b.heartbeatAddress })
	hosts = make([]heartbeat.Member, 0, len(m.known))
	for name, entry := range m.known {
		hosts = append(hosts, heartbeat.Member{Host: name, Address: entry.heartbeatAddress})
	}
	return hosts, forgotten, changed
}

func (m *members) syncDetector(ctx context.Context) {
	hosts, forgotten, changed := m.updateKnownHosts(time.Now())
	if !changed {
		return
	}
	if err := m.detector.SetMembers(hosts); err != nil {
		m.log.Error("the detectors keep their old list of hosts", "err", err)
	}
	slices.Sort(forgotten)
	for _, name := range forgotten {
		m.log.Info("forgot a host that has been silent for a long time", "peer", name)
		m.send(ctx, speaker.MemberEvent{Host: election.Host(name), Kind: speaker.MemberGone, Reason: "it is no longer a member of the group"})
	}
}

// mustMonitor reports whether a host sends heartbeats, or may be the one that the group is missing. Such a host may own the VIPs behind a
// partition. When that heals, its heartbeats arrive at once, whereas gossip needs seconds to find it again.
func mustMonitor(name string, hosts []heartbeat.MemberStatus, expected int) bool {
	alive := 0
	var verdict heartbeat.Kind
	for _, h := range hosts {
		if h.Verdict == heartbeat.Up {
			alive++
		}
		if h.Host == name {
			verdict = h.Verdict
		}
	}
	return verdict == heartbeat.Up || (verdict == heartbeat.Silent && alive < expected)
}

func (m *members) forwardEvent(ctx context.Context, e heartbeat.Event) {
	// The kind Up means that heartbeats have begun to arrive from another host. While that host was cut off, it may have told the hosting
	// provider to route the floating IPs to itself. Run this host's vip.hook again to get the addresses back.
	if e.Kind == heartbeat.Up && m.floating != nil {
		m.floating.assigner.Recheck()
	}
	out := speaker.MemberEvent{Host: election.Host(e.Host), State: e.State, Reason: e.Reason}
	switch e.Kind {
	case heartbeat.Up, heartbeat.State:
		out.Kind = speaker.MemberHeard
	case heartbeat.Crashed, heartbeat.Left:
		out.Kind = speaker.MemberCrashed // Left means that the host has said goodbye. Like a crash, that proves that its process has exited.
	case heartbeat.Quiet:
		out.Kind = speaker.MemberQuiet
	case heartbeat.Silent:
		out.Kind = speaker.MemberSilent
	case heartbeat.Lost, heartbeat.Regained, heartbeat.Clash:
		// One of several heartbeat paths has failed or recovered, or two processes use the same host name. These events only appear in
		// the log and the status.
		return
	default:
		return
	}
	m.send(ctx, out)
}

func (m *members) send(ctx context.Context, e speaker.MemberEvent) {
	select {
	case m.events <- e:
	case <-ctx.Done():
	}
}
