package speaker

import (
	"bytes"
	"cmp"
	"fmt"
	"hash/fnv"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"headgate/vip/election"
)

// machine is the speaker's state machine. Events update what it knows, and step decides and acts. It reads no clock: every method is given the
// time, which never goes back.
type machine struct {
	Config
	boot    uint64
	units   []*unit
	members map[election.Host]*member
	links   map[string]Link
	probe   func(probe) // starts a probe, whose result is passed to probed
	token   uint64      // of the last probe

	started   time.Time
	settleAt  time.Time // the end of the start-up wait
	settled   bool
	known     bool // the proxy's health was reported
	health    Health
	draining  bool
	lowered   string    // why the priority is lowered; "": it is not
	stopping  time.Time // zero unless it is stopping
	stopped   bool
	requests  []outgoing
	nonce     uint32
	sequence  uint64
	published []byte // without the sequence
	recent    []Transition

	fresh     bool          // nothing was applied yet, so the kernel has the previous run's addresses
	lifetime  time.Duration // of the last successful Apply
	appliedAt time.Time
	tried     []Address // the addresses of the last Apply; nil before the first
	failed    bool
	wanted    []Address // the cache of desired; nil if it is outdated
	dirty     bool      // another program may have changed the addresses
	retryAt   time.Time
	// triedLifetime belongs to tried.
	triedLifetime time.Duration
	relink        bool // the links must be read again
	stepped       time.Time
	graceTill     time.Time // nothing is claimed before this, because events may still be queued
	stalls        uint64
}

// outgoing is a request of this host.
type outgoing struct {
	request
	till time.Time
}

func newMachine(c Config, boot uint64) *machine {
	m := &machine{Config: c, boot: boot, members: map[election.Host]*member{}, links: map[string]Link{}, draining: c.Draining, fresh: true}
	for _, v := range c.VIPs {
		u := newUnit(v)
		u.keepsTill, u.lowered = c.Kept[v.Name], m.isLowered(v.Name)
		m.units = append(m.units, u)
	}
	slices.SortFunc(m.units, func(a, b *unit) int { return cmp.Compare(a.Name, b.Name) })
	return m
}

// begin reads the addresses that the previous run left.
func (m *machine) begin(now time.Time) {
	m.started, m.stepped, m.relink = now, now, true
	m.look(now)
	held, err := m.Kernel.Held()
	if err != nil {
		m.Log.Warn("addresses of the previous run are unknown: none is adopted", "err", err)
	}
	lacked := lackedBy(held)
	m.setGroups(now, m.Groups, lacked)
	for _, u := range m.units {
		u.since = now
		u.held = len(u.Addresses) > 0 && !slices.ContainsFunc(u.Addresses, func(a Address) bool { return !a.Routed && lacked(a) })
	}
}

// lackedBy returns a function that reports whether an address is missing from held.
func lackedBy(held []Address) func(Address) bool {
	type place struct {
		ip    netip.Addr
		iface string
	}
	there := make(map[place]bool, len(held))
	for _, h := range held {
		there[place{h.IP, h.Interface}] = true
	}
	return func(a Address) bool { return !there[place{a.IP, a.Interface}] }
}

// look begins the start-up wait. Nothing is claimed until every expected member is ready, or the time is up. So hosts that start together have
// one owner from the beginning. The wait differs by host, so that of two hosts that cannot hear each other, the second gets an answer to its
// probe.
func (m *machine) look(now time.Time) {
	const spread = 150 // ms
	m.settled, m.settleAt = false, now
	if m.Members > 0 {
		h := fnv.New32a()
		_, _ = h.Write([]byte(m.Host)) // documented never to fail
		m.settleAt = now.Add(m.Timing.Settle + time.Duration(h.Sum32()%spread)*time.Millisecond)
	}
}

func (m *machine) setHealth(h Health) { m.known, m.health = true, h }

func (m *machine) kernelChanged() { m.dirty, m.relink = true, true }

func (m *machine) undrain() {
	m.draining = false
	for _, u := range m.units {
		u.released = false
	}
}

func (m *machine) stop(now time.Time) {
	if m.stopping.IsZero() {
		m.stopping = now
		m.Log.Info("stopping: the VIPs are handed over")
	}
}

func (m *machine) unit(name string) (*unit, error) {
	for _, u := range m.units {
		if u.Name == name || slices.ContainsFunc(u.Addresses, func(a Address) bool { return a.IP.String() == name }) {
			return u, nil
		}
	}
	names := make([]string, len(m.units))
	for i, u := range m.units {
		names[i] = u.Name
	}
	return nil, fmt.Errorf("no VIP is called %q: write one of %q", name, names)
}

// move asks the owner of the VIP, which may be this host, to give it to another one, and that one to take it.
func (m *machine) move(now time.Time, vip string, to election.Host) error {
	u, err := m.unit(vip)
	if err != nil {
		return err
	}
	if err := m.canMoveTo(u, to, now); err != nil {
		return fmt.Errorf("%s cannot be moved to %s: %w", u.Name, to, err)
	}
	if to == m.Host {
		u.released = false
	}
	owner, _ := m.strongest(u)
	switch {
	case u.state == Active && to == m.Host:
		u.sticky = true
	case u.state != Active && owner == nil && to == m.Host: // a free VIP is taken without a request
	default:
		if u.state == Active {
			u.want(to, now)
		}
		// The request is published in any case, so that a host that released the VIP learns that it is wanted there.
		m.nonce = hash32(fmt.Sprint(m.boot, m.nonce))
		m.requests = append(m.requests, outgoing{request{m.nonce, u.id, hostID(to)}, now.Add(requestLasts)})
		m.requests = m.requests[max(0, len(m.requests)-maxRequests):]
	}
	return nil
}

// canMoveTo says why the host cannot take the VIP.
func (m *machine) canMoveTo(u *unit, to election.Host, now time.Time) error {
	if to == m.Host {
		switch {
		case !m.health.Ready:
			return fmt.Errorf("its proxy is not ready: %s", m.health.Reason)
		case m.draining:
			return fmt.Errorf("it is draining: undrain it first")
		}
		if why := m.cannot(u, now); why != "" && !u.released {
			return fmt.Errorf("%s", why)
		}
		return nil
	}
	p := m.members[to]
	if p == nil {
		return fmt.Errorf("no host of that name is known: write one of %q", append(slices.Sorted(maps.Keys(m.members)), m.Host))
	}
	e := p.state.find(u.id)
	switch {
	case !p.alive:
		return fmt.Errorf("nothing is heard of it: %s", p.reason)
	case e == nil:
		return fmt.Errorf("it does not have this VIP in its configuration")
	case p.state.Draining || p.state.Leaving:
		return fmt.Errorf("it is draining or stopping")
	case !p.state.Ready:
		return fmt.Errorf("its proxy is not ready")
	}
	// A host that released the VIP becomes able again when it hears that it is wanted.
	return nil
}

func (m *machine) release(vip string) error {
	u, err := m.unit(vip)
	if err != nil {
		return err
	}
	u.released = true
	return nil
}

// memberEvent updates the state of a member.
func (m *machine) memberEvent(now time.Time, e MemberEvent) {
	if e.Host == m.Host {
		return
	}
	p := m.members[e.Host]
	if p == nil {
		p = newMember(e.Host, now)
		m.members[e.Host] = p
	}
	switch e.Kind {
	case MemberHeard:
		m.heard(now, p, e.State)
	case MemberCrashed:
		m.bereft(now, p)
		p.fall(now, e.Reason)
		p.proven = true
	case MemberSilent:
		m.bereft(now, p)
		p.fall(now, e.Reason)
	case MemberQuiet:
		p.quiet = now
	case MemberGone:
		p.fall(now, e.Reason)
		if m.holderOf(p) == nil {
			delete(m.members, e.Host)
		}
	}
}

// bereft announces our VIPs again when a host is lost during a move. A successor may have announced the address without our hearing of it, and
// an old owner may not have removed it. Either answers until the address expires in its kernel.
func (m *machine) bereft(now time.Time, p *member) {
	for _, u := range m.units {
		e := p.state.find(u.id)
		if u.state == Active && p.alive && (u.offer.to == p.host || e != nil && e.Claim == claimActive) {
			u.scheduleAnnounces(now, m.Timing.Lifetime)
		}
	}
}

// holderOf returns a VIP whose last known owner is the member, or nil.
func (m *machine) holderOf(p *member) *unit {
	for _, u := range m.units {
		if e := p.state.find(u.id); e != nil && e.Claim == claimActive && e.Term >= u.heard {
			return u
		}
	}
	return nil
}

func (m *machine) heard(now time.Time, p *member, text []byte) {
	if len(text) == 0 || bytes.Equal(text, p.text) {
		if len(text) == 0 && !p.alive && p.proven {
			p.state, p.text = nil, nil // what it owned ended with the run that crashed
		}
		revived := !p.alive
		p.rise(now)
		if revived && p.state != nil {
			m.learn(now, p, p.state)
			for _, e := range p.state.Entries {
				note(p.able, e.ID, now, func() bool { return p.can(&e) })
			}
		}
		return
	}
	state, err := decode(text)
	if err != nil {
		if p.err == "" {
			m.Log.Warn("the messages of a host cannot be read: it is not a candidate", "peer", p.host, "err", err)
		}
		p.rise(now)
		p.state, p.text, p.err = nil, bytes.Clone(text), err.Error()
		return
	}
	old, news := p.hear(now, state, bytes.Clone(text))
	if !news {
		return
	}
	m.learn(now, p, old)
	for _, r := range p.fresh() {
		m.requested(now, p, r)
	}
}

// learn compares the state of a member with the one before.
func (m *machine) learn(now time.Time, p *member, old *message) {
	for _, u := range m.units {
		before, after := old.find(u.id), p.state.find(u.id)
		if after == nil {
			continue
		}
		lost := before != nil && before.Claim == claimActive && after.Claim != claimActive
		if lost && after.Claim != claimAdopting && before.Term >= u.top() {
			u.freed = freed{before.Term, now, p.host}
		}
		u.heard = max(u.heard, after.Term)
		adopting := before != nil && before.Claim == claimAdopting
		switch {
		case u.state != Active:
		case after.Claim == claimAdopting && !adopting: // its previous run may have announced the VIP
			u.scheduleAnnounces(now, m.Timing.Lifetime)
		case lost, adopting && after.Claim == claimNone:
			u.scheduleAnnounces(now, 0) // the other host has removed the addresses: tell the neighbours at once
		}
	}
}

// requested carries out a move that was ordered on another host.
func (m *machine) requested(now time.Time, p *member, r request) {
	for _, u := range m.units {
		if u.id != r.VIP {
			continue
		}
		if hostID(m.Host) == r.To {
			u.released = false
			continue
		}
		for _, to := range m.members {
			if to.id != r.To || u.state != Active {
				continue
			}
			m.Log.Info("a move is asked for", "vip", u.Name, "to", to.host, "by", p.host)
			if err := m.canMoveTo(u, to.host, now); err != nil {
				m.Log.Warn("the move cannot be done", "vip", u.Name, "to", to.host, "err", err)
				continue
			}
			u.want(to.host, now)
		}
	}
}

// step decides and acts, and returns the latest time for the next step.
func (m *machine) step(now time.Time) time.Time {
	m.stall(now)
	if m.relink {
		m.relink = false
		m.readLinks()
	}
	m.settle(now)
	for _, u := range m.units {
		m.tellSharing(u, now) // before the VIP is taken, so that the first packets are already forwarded
		m.judge(u, now)
		m.probePending(u, now)
	}
	m.reconcile(now)
	for _, u := range m.units {
		if u.state == Active && u.announceDue(now) {
			m.announce(u)
		}
	}
	m.finish(now)
	m.publish(now)
	m.stepped = now
	return m.next(now)
}

// stall detects that this process did not run for a while. It then processes the queued events before it claims anything. If the addresses
// have expired meanwhile, it gives up all VIPs.
func (m *machine) stall(now time.Time) {
	const slept = maxSleep + 100*time.Millisecond
	const grace = 100 * time.Millisecond
	if now.Sub(m.stepped) > slept {
		m.graceTill = now.Add(grace)
	}
	if len(m.tried) == 0 || now.Sub(m.appliedAt) < m.lifetime {
		return
	}
	why := change{to: Init, reason: Stalled, detail: "not refreshed for " + now.Sub(m.appliedAt).Round(time.Millisecond).String()}
	if m.failed {
		why.reason = KernelRefused
	} else {
		m.stalls++
		m.Log.Warn("this process did not run for longer than the kernel keeps an address: it gives up its VIPs and starts over")
	}
	for _, u := range m.units {
		if u.state == Active {
			m.letGo(u, now, why)
		}
	}
	m.look(now)
}

func (m *machine) readLinks() {
	for _, u := range m.units {
		for _, name := range u.interfaces {
			m.links[name] = Link{}
		}
	}
	for name := range m.links {
		link, err := m.Kernel.Link(name)
		if err != nil {
			m.Log.Debug("interface is as good as down", "iface", name, "err", err)
			link = Link{}
		}
		m.links[name] = link
	}
}

// settle ends the start-up wait when it is time.
func (m *machine) settle(now time.Time) {
	if m.settled {
		return
	}
	if !m.known && now.Before(m.started.Add(healthPatience)) {
		return
	}
	ready := 0
	for _, p := range m.members {
		if p.alive && p.state != nil && p.state.Ready {
			ready++
		}
	}
	if ready < m.Members && now.Before(m.settleAt) || now.Before(m.graceTill) {
		return
	}
	m.settled = true
	for _, u := range m.units {
		if u.state == Init {
			m.settleUnit(u, now)
		}
	}
}

func (m *machine) settleUnit(u *unit, now time.Time) {
	rival, _ := m.strongest(u)
	if u.held && rival == nil && m.stopping.IsZero() && m.cannot(u, now) == "" && (m.health.Ready || m.nobodyCan(u, now)) {
		m.take(u, now, change{to: Active, reason: Adopted})
		return
	}
	m.change(u, now, change{to: Backup, reason: Started})
}

// nobodyCan reports that this host, whose proxy is not ready, may keep what its kernel held: every expected host was
// heard, and none is ready.
func (m *machine) nobodyCan(u *unit, now time.Time) bool {
	alive := 0
	for _, p := range m.members {
		if p.alive {
			alive++
		}
	}
	return m.known && m.health.Why != Forbidden && alive >= m.Members && len(election.Rank(u.Name, m.candidates(u, now))) == 0
}

// cannot says why this host cannot own the VIP, apart from the state of the proxy; "" if it can.
func (m *machine) cannot(u *unit, now time.Time) string {
	for _, name := range u.interfaces {
		switch l := m.links[name]; {
		case !l.Up:
			return name + " is down or does not exist"
		case u.bare && l.Mute != "":
			return l.Mute
		}
	}
	switch {
	case len(u.Addresses) == 0:
		return "none of its addresses is known to be free"
	case u.released:
		return "released by the administrator: 'headgate undrain' or 'headgate vip move' makes it a candidate again"
	case now.Before(u.blocked):
		return "the kernel refused its addresses"
	}
	return ""
}

// candidates are this host and the live members that have the VIP. One that ignored an offer is not ready for a while.
func (m *machine) candidates(u *unit, now time.Time) []election.Candidate {
	list := []election.Candidate{m.self(u, now)}
	for _, p := range m.members {
		e := p.state.find(u.id)
		if !p.alive || e == nil {
			continue
		}
		since, able := p.able[u.id]
		list = append(list, election.Candidate{
			Host: p.host, Priority: e.Priority, Draining: p.state.Draining,
			Ready:   able && !now.Before(u.spurned[p.host]),
			Settled: able && now.Sub(since) >= u.PreemptDelay,
		})
	}
	return list
}

// self is this host as a candidate.
func (m *machine) self(u *unit, now time.Time) election.Candidate {
	return election.Candidate{
		Host: m.Host, Priority: u.priority(), Draining: m.draining, Settled: true,
		Ready: m.health.Ready && (u.state == Active || m.cannot(u, now) == ""),
	}
}

// strongest returns the live member with the strongest claim to the VIP, and its entry; nil if no member owns it.
func (m *machine) strongest(u *unit) (*member, *entry) {
	return m.owning(u, func(p *member) bool { return p.alive })
}

func (m *machine) owning(u *unit, which func(*member) bool) (*member, *entry) {
	var best *member
	var word *entry
	for _, p := range m.members {
		e := p.state.find(u.id)
		if e == nil || e.Claim != claimActive || !which(p) {
			continue
		}
		if best == nil || e.Term > word.Term || e.Term == word.Term && better(u, p, e, best.host, word.Priority) {
			best, word = p, e
		}
	}
	return best, word
}

// better reports whether the member has the better rank than another host.
func better(u *unit, p *member, e *entry, other election.Host, priority uint8) bool {
	return election.Better(u.Name, election.Candidate{Host: p.host, Priority: e.Priority}, election.Candidate{Host: other, Priority: priority})
}

// change is a transition to be made.
type change struct {
	to     State
	reason Reason
	member election.Host
	detail string
}

// change notes and reports a transition; the kernel follows in reconcile.
func (m *machine) change(u *unit, now time.Time, c change) {
	t := Transition{
		VIP: u.Name, From: u.state, To: c.to, Term: u.top(), Reason: c.reason, Member: c.member, Detail: c.detail,
		Priority: u.priority(), At: now,
	}
	if c.to == Active {
		t.Term = u.term
	}
	u.state, u.since, u.reason = c.to, now, c.reason
	m.wanted = nil
	if t.From == Active && c.reason == HandedOver {
		u.keepsTill = now.Add(m.KeepFlows)
	}
	m.recent = append(m.recent, t)
	m.recent = slices.Clone(m.recent[max(0, len(m.recent)-recentTransitions):])
	m.Log.Info("VIP "+t.To.String(), //nolint:sloglint // the state is one of three words
		slog.String("vip", t.VIP), slog.String("from", t.From.String()), slog.String("reason", string(t.Reason)),
		slog.Uint64("term", uint64(t.Term)), slog.String("peer", string(t.Member)), slog.String("detail", t.Detail))
	if m.Observe != nil {
		m.Observe(t)
	}
}

// snapshot builds the Status.
func (m *machine) snapshot(now time.Time) Status {
	s := Status{
		Host: m.Host, Time: now, Ready: m.health.Ready, Health: m.health.Reason, Draining: m.draining, Lowered: m.lowered,
		Stopping: !m.stopping.IsZero(), Lasting: m.lifetime >= m.Timing.Lasting, Stalls: m.stalls, Recent: m.recent,
		VIPs: []VIPStatus{}, Members: []MemberStatus{},
	}
	for _, u := range m.units {
		s.VIPs = append(s.VIPs, m.vipStatus(u, now))
	}
	for _, name := range slices.Sorted(maps.Keys(m.members)) {
		p := m.members[name]
		status := MemberStatus{Host: p.host, Alive: p.alive, Since: p.since, Reason: p.reason, Crashed: p.proven, Error: p.err}
		if p.state != nil {
			status.Ready, status.Draining, status.Leaving = p.state.Ready, p.state.Draining, p.state.Leaving
		}
		s.Members = append(s.Members, status)
	}
	return s
}

func (m *machine) vipStatus(u *unit, now time.Time) VIPStatus {
	why := m.cannot(u, now)
	s := VIPStatus{
		Name: u.Name, State: u.state, Term: u.top(), Since: u.since, Reason: u.reason, Priority: u.priority(),
		Able: why == "", Why: why, Wants: m.wants(u, now), Successor: u.offer.to, Occupant: text(u.occupant),
		Conflicts: u.conflicts, Rival: text(u.rival), Manual: u.sticky, Released: u.released, Moves: u.moves, Addresses: u.texts,
	}
	if u.group != nil {
		s.Occupied = u.group.occupied
	}
	own := View{Host: m.Host, Claim: m.claim(u).String(), Able: why == "", Priority: u.priority(), Term: u.top()}
	s.Views = []View{own}
	if u.state == Active {
		s.Owner = m.Host
	} else if rival, _ := m.strongest(u); rival != nil {
		s.Owner = rival.host
	}
	for _, name := range slices.Sorted(maps.Keys(m.members)) {
		if e := m.members[name].state.find(u.id); e != nil {
			s.Views = append(s.Views, View{Host: name, Claim: e.Claim.String(), Able: e.Able, Priority: e.Priority, Term: e.Term})
		}
	}
	return s
}

func text(a net.HardwareAddr) string { return a.String() }

// String returns the name that the status shows.
func (c claimState) String() string {
	return []string{"none", "adopting", "probing", "active"}[c&3]
}
