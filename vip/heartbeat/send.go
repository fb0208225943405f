package heartbeat

import "time"

// No send waits, so that one stuck socket stalls nobody else. A message that a socket does not take is lost, and the member judges by what comes.

// outgoing is a message. It gets the newest state when it is sealed.
type outgoing struct {
	kind  kind
	nonce [nonceBytes]byte
	to    string
}

// seal makes the packet of a message for a channel.
func (d *Detector) seal(l outgoing, over channel) []byte {
	ring := *d.keys.Load()
	return ring[0].seal(packet{
		kind: l.kind, channel: over, incarnation: d.incarnation, counter: d.counter.Add(1),
		nonce: l.nonce, from: d.cfg.Host, to: l.to, state: *d.state.Load(),
	})
}

// spareBeats is the number of intervals between two heartbeats on the second session with a member. It must stay well below idleMisses.
const spareBeats = 5

// beat sends the periodic heartbeats, and closes the sessions that have been quiet for too long. The lock is held.
func (d *Detector) beat(now time.Time) {
	d.beats++
	for s := range d.sessions {
		if s.quiet.Add(int64(d.cfg.Interval)) > int64(d.cfg.idle()) {
			_ = s.conn.Close() // its reader ends with it
		} else if d.beats%spareBeats == 0 || !d.isSpare(s) && !d.judge.datagramsSuffice(now, s.host) {
			d.sendSession(s, outgoing{kind: beat})
		}
	}
	d.sendDatagrams(outgoing{kind: beat})
}

// isSpare reports whether there is a second session with the same member, which the host with the lower name has dialed. Both hosts prefer
// that one, so that their heartbeats carry each other's acknowledgements.
func (d *Detector) isSpare(s *session) bool {
	if s.dialed == (d.cfg.Host < s.host) {
		return false
	}
	for other := range d.sessions {
		if other != s && other.host == s.host {
			return true
		}
	}
	return false
}

// sendAll sends to every member over every channel. The lock is held.
func (d *Detector) sendAll(l outgoing) {
	for s := range d.sessions {
		d.sendSession(s, l)
	}
	d.sendDatagrams(l)
}

func (d *Detector) sendDatagrams(l outgoing) {
	for _, link := range d.links {
		d.sendLink(link, l)
	}
	sealed := d.seal(l, overUDP)
	for _, p := range d.members {
		_ = d.datagrams.SendTo(sealed, p.address) // as in sendUDP
	}
}

// sendTo sends to one member over every channel; on links all hear it. The lock is held.
func (d *Detector) sendTo(host string, l outgoing) {
	for s := range d.sessions {
		if s.host == host {
			d.sendSession(s, l)
		}
	}
	for _, link := range d.links {
		d.sendLink(link, l)
	}
	if p := d.members[host]; p != nil {
		d.sendUDP(p.address, l)
	}
}

// sayGoodbye tells the members that this process stops. Nothing is sent afterwards.
func (d *Detector) sayGoodbye() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stopped = true
	d.deadline.Stop()
	d.sendAll(outgoing{kind: farewell})
}
