package speaker

import (
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
	"headgate/vip/served"
)

// Status is a snapshot of the state machine that decides which virtual IPs (VIPs) this host serves. It covers this host, each VIP, and
// the other hosts of the group (the members).
type Status struct {
	Host     election.Host    `json:"host"`
	Time     time.Time        `json:"time"`
	Ready    bool             `json:"ready"`    // the proxy can serve
	Health   string           `json:"health"`   // why the proxy is not ready, or which configuration it serves
	Draining bool             `json:"draining"` // the administrator has moved the traffic away from this host
	Stopping bool             `json:"stopping"`
	Grade    grade.Assessment `json:"grade,omitzero"`
	// Recovering is set for a while after a fault. The host then takes no VIP back from a healthy host.
	Recovering bool `json:"recovering,omitempty"`
	// DegradedReason explains why this host hands its VIPs to healthier hosts. It repeats the reasons in Grade as text.
	DegradedReason string `json:"lowered,omitempty"`
	// HasLongLifetime is set if no member could take over. The addresses then stay in the kernel for Timing.LongLifetime if this process ends.
	HasLongLifetime bool           `json:"lasting"`
	Stalls          uint64         `json:"stalls"` // how often this process was paused for so long that its addresses expired
	VIPs            []VIPStatus    `json:"vips"`
	Members         []MemberStatus `json:"peers"`
	// RecentTransitions lists the latest state changes of VIPs on this host, oldest first.
	RecentTransitions []Transition `json:"recent"`
	// OwnerChanges lists the latest moves of VIPs between any hosts, oldest first.
	OwnerChanges []OwnerChange `json:"ownerChanges,omitempty"`
}

// VIPStatus is what this host knows of one VIP.
type VIPStatus struct {
	Name        string        `json:"name"`
	Addresses   []string      `json:"addresses"` // with prefix and interface: "192.0.2.10/32 eth0"
	State       State         `json:"state"`
	Owner       election.Host `json:"owner"` // as far as this host knows; "" for nobody
	Term        uint32        `json:"term"`
	Since       time.Time     `json:"since"`  // when State last changed
	Reason      Reason        `json:"reason"` // why State last changed
	Priority    uint8         `json:"priority"`
	Able        bool          `json:"able"`          // this host could own the VIP, provided that its proxy is ready
	Obstacle    string        `json:"why,omitempty"` // why Able is false, such as a link that is down
	Intent      string        `json:"wants"`         // what this host is doing about the VIP, such as "stands by"
	Successor   election.Host `json:"successor"`     // the host to which this host is handing the VIP
	OccupantMAC string        `json:"occupant"`      // the MAC address of a machine that already uses the VIP, or ""
	Conflicts   uint64        `json:"conflicts"`     // how often other machines announced the VIP while this host owned it
	RivalMAC    string        `json:"rival"`         // the MAC address of the other machine in the last conflict
	Pinned      bool          `json:"manual"`        // the administrator has moved the VIP to this host
	Released    bool          `json:"released"`      // the administrator has told this host to give the VIP up
	Takeovers   uint64        `json:"becameActive"`  // how often this host has taken the VIP
	Views       []View        `json:"views"`         // one per host, including this host
	// KeepsConnections is set while this standby keeps connections from a fault for as long as they are in use.
	KeepsConnections bool `json:"keepsConnections,omitempty"`
	// Announcing is set while a new owner still repeats its announcement.
	Announcing bool `json:"announcing,omitempty"`
	// OwnerSince is when this host first saw Owner.
	OwnerSince time.Time `json:"ownerSince,omitzero"`
	// ForeignMAC is a machine outside the group that has recently claimed the VIP while this host owned it, most recently at ForeignAt.
	ForeignMAC string    `json:"foreign,omitempty"`
	ForeignAt  time.Time `json:"foreignAt,omitzero"`
	// Occupied lists addresses that were assigned to the VIP at run time, but are left out because other machines use them.
	Occupied []Occupied `json:"occupied,omitempty"`
	// Mode is empty for ARP and NDP. With ByAll, Owner is any host that announces the VIP, preferably this host.
	Mode Mode `json:"mode,omitempty"`
	// Servers lists the hosts that have or are about to get connections. It and the following fields are about BGP.
	Servers []Server `json:"servers,omitempty"`
	// Excluded is set if the configured BGP advertisements select only other hosts for the VIP.
	Excluded bool `json:"excluded,omitempty"`
	// LacksBGPSession is set if this host wants to announce the VIP, but has no established BGP session for it.
	LacksBGPSession bool `json:"unrouted,omitempty"`
	// IsLastServer is set if this host announces the VIP, and every other host is drained or unable to serve it.
	IsLastServer bool `json:"needed,omitempty"`
	// Converging is set while routers may still send packets here after a withdrawal.
	Converging bool `json:"converging,omitempty"`
}

// IPOf returns the IP address in an entry of VIPStatus.Addresses.
func IPOf(entry string) netip.Addr {
	text, _, _ := strings.Cut(entry, "/")
	ip, _ := netip.ParseAddr(text)
	return ip
}

// Occupied is an address, and the hardware address of the machine that has it.
type Occupied struct {
	Address  string `json:"address"`
	Hardware string `json:"hardware"`
}

// View is the latest information that one host has published about a VIP.
//
// Claim says whether the host owns the VIP. It is "active" for the owner, "probing" while the host checks that the address is unused,
// and "adopting" if the host has restarted and its kernel still has the address.
type View struct {
	Host     election.Host `json:"host"`
	Claim    string        `json:"claim"`
	Able     bool          `json:"able"`
	Priority uint8         `json:"priority"`
	Term     uint32        `json:"term"`
}

// MemberStatus is what this host knows of a member.
type MemberStatus struct {
	Host     election.Host `json:"host"`
	Alive    bool          `json:"alive"`
	Since    time.Time     `json:"since"`   // when Alive last changed
	Reason   string        `json:"reason"`  // why the member is not alive
	Crashed  bool          `json:"crashed"` // its VIP process is known to have ended
	Ready    bool          `json:"ready"`
	Draining bool          `json:"draining"`
	Leaving  bool          `json:"leaving"`
	Error    string        `json:"error,omitempty"` // why its messages cannot be decoded
	// MACAddresses are those of the member's interfaces for VIPs, and of its other ports that may answer ARP for them.
	MACAddresses []string `json:"hardware,omitempty"`
	// ServesBetter is set if the member has an advantage over this host, such as a newer state.
	ServesBetter bool `json:"servesBetter,omitempty"`
	// Grade is the health that the member reports, or "down" if it sends no heartbeats.
	Grade grade.Assessment `json:"grade,omitzero"`
}

func (m *machine) snapshot(now time.Time) Status {
	s := Status{
		Host:              m.Host,
		Time:              now,
		Ready:             m.proxyHealth.Ready,
		Health:            m.proxyHealth.Reason,
		Draining:          m.drainedByAdmin,
		Grade:             m.assessment(),
		Recovering:        m.grade.Grade == grade.Current && now.Before(m.recovery.delayEnd),
		DegradedReason:    m.degradedReason(),
		Stopping:          m.isStopping(),
		HasLongLifetime:   m.appliedLifetime >= m.Timing.LongLifetime,
		Stalls:            m.stalls,
		RecentTransitions: m.recentTransitions,
		VIPs:              []VIPStatus{},
		Members:           []MemberStatus{},
	}
	for _, vip := range m.vipStates {
		s.VIPs = append(s.VIPs, m.vipStatus(vip, now))
	}
	for _, name := range slices.Sorted(maps.Keys(m.members)) {
		s.Members = append(s.Members, m.memberStatus(m.members[name]))
	}
	return s
}

func (m *machine) memberStatus(peer *member) MemberStatus {
	status := MemberStatus{
		Host:    peer.host,
		Alive:   peer.alive,
		Since:   peer.aliveChangedAt,
		Reason:  peer.downReason,
		Crashed: peer.crashed,
		Error:   peer.decodeError,
		Grade:   peer.assessment(),
	}
	if peer.lastMessage != nil {
		status.Ready = peer.lastMessage.Ready
		status.Draining = peer.lastMessage.Draining
		for _, mac := range peer.lastMessage.MACAddresses {
			status.MACAddresses = append(status.MACAddresses, mac.String())
		}
		status.Leaving = peer.lastMessage.Leaving
		status.ServesBetter = m.memberServesBetter(peer)
	}
	return status
}

func (m *machine) memberServesBetter(peer *member) bool {
	if !peer.alive || !peer.lastMessage.Ready {
		return false
	}
	thisHost := served.Host{Grade: m.grade, Level: m.grade.Grade.Level(), State: m.loadedConfig}
	other := served.Host{Grade: peer.grade, Level: peer.lastMessage.Level, State: peer.lastMessage.LoadedConfig}
	const weakestReasonToMove = served.Steadier
	return served.Compare(&thisHost, &other) >= weakestReasonToMove
}

func (m *machine) vipStatus(vip *vipState, now time.Time) VIPStatus {
	obstacle := m.obstacle(vip, now)
	s := VIPStatus{
		Name:        vip.Name,
		Addresses:   vip.addressStrings,
		State:       vip.state,
		Term:        vip.highestTerm(),
		Since:       vip.stateSince,
		Reason:      vip.reason,
		Priority:    vip.priority(),
		Able:        obstacle == "",
		Obstacle:    obstacle,
		Intent:      m.describeIntent(vip, now),
		Successor:   vip.handover.successor(),
		OccupantMAC: macString(vip.takeover.occupantMAC),
		Conflicts:   vip.conflicts.count,
		RivalMAC:    macString(vip.conflicts.rivalMAC),
		Pinned:      vip.pin.isSet,
		Released:    vip.releasedByAdmin,
		Takeovers:   vip.takeovers,
		Mode:        vip.Mode,
		Servers:     vip.bgp.servers,
		Excluded:    vip.bgp.combinedPath.Excluded,
		Converging:  vip.routersMayStillSend(now),

		KeepsConnections: vip.drainExtension.isActive,
		Announcing:       vip.isActiveOnLink() && len(vip.announcements.series) > 0,
	}
	// The machine may have turned out to be a member whose heartbeats had not arrived yet.
	if vip.conflicts.hasRecentForeignClaim(now) && m.memberWithMAC(vip.conflicts.foreignMAC) == nil {
		s.ForeignMAC, s.ForeignAt = macString(vip.conflicts.foreignMAC), vip.conflicts.foreignAt
	}
	if vip.Mode.BGP() && vip.state == Active {
		s.LacksBGPSession = !vip.bgp.combinedPath.Connected
		s.IsLastServer = !slices.ContainsFunc(m.candidates(vip, now), func(c election.Candidate) bool {
			return c.Host != m.Host && c.Ready && !c.Draining
		})
	}
	if vip.group != nil {
		s.Occupied = vip.group.occupied
	}
	localView := View{Host: m.Host, Claim: m.claimOf(vip).String(), Able: obstacle == "", Priority: vip.priority(), Term: vip.highestTerm()}
	s.Views = []View{localView}
	if vip.state == Active {
		s.Owner = m.Host
	} else if owner, _ := m.strongestLiveOwner(vip); owner != nil {
		s.Owner = owner.host
	}
	for _, name := range slices.Sorted(maps.Keys(m.members)) {
		if e := m.members[name].lastMessage.entryFor(vip.id); e != nil {
			s.Views = append(s.Views, View{Host: name, Claim: e.Claim.String(), Able: e.CanServe, Priority: e.Priority, Term: e.Term})
		}
	}
	return s
}

func (m *machine) describeIntent(vip *vipState, now time.Time) string {
	switch {
	case vip.state == Init:
		return "waits to hear from the other hosts"
	case vip.Mode == ByAll:
		return m.describeECMPIntent(vip, now)
	case vip.state == Active:
		return m.describeOwnerIntent(vip)
	}
	return m.describeBackupIntent(vip, now)
}

func (m *machine) describeOwnerIntent(vip *vipState) string {
	// The owner announces fewer than all addresses if its proxy cannot serve.
	hasWithdrawnRoutes := vip.Mode == ByOwner && vip.bgp.scope != announceAll
	hasConflict := vip.announcements.isDefending() || vip.rivals.hasSecondOwner()
	switch {
	case hasWithdrawnRoutes:
		return "keeps it, but has withdrawn the routes that need the proxy: " + m.proxyHealth.Reason
	case vip.handover.successor() != "":
		return "gives it to " + string(vip.handover.successor())
	case !m.proxyHealthFor(vip).Ready:
		return "keeps it although its proxy is not ready, because no other host can serve it"
	case hasConflict:
		return "serves it and defends it against " + macString(vip.conflicts.rivalMAC)
	}
	return "serves it"
}

func (m *machine) describeBackupIntent(vip *vipState, now time.Time) string {
	if owner, _ := m.strongestLiveOwner(vip); owner != nil {
		// An independent VIP needs no proxy, so this host's health does not matter for it.
		if !vip.Independent && m.proxyHealth.Ready && m.degradedReason() != "" {
			return "stands by, because this host is " + string(m.grade.Grade)
		}
		return "stands by"
	}
	switch {
	case !m.proxyHealthFor(vip).Ready:
		return "waits for the proxy: " + m.proxyHealth.Reason
	case m.obstacle(vip, now) != "":
		return "cannot take it: " + m.obstacle(vip, now)
	case vip.takeover.occupantMAC != nil:
		return "refuses to take it: " + macString(vip.takeover.occupantMAC) + " answers for it"
	}
	return "is about to take it, unless a better candidate takes it first"
}

func macString(a net.HardwareAddr) string { return a.String() }

func (c claimState) String() string {
	names := []string{"none", "adopting", "probing", "active"}
	return names[c&0b11] // A claimState has two bits.
}
