package bgp

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"headgate/gateway/bgpconfig"
	"headgate/internal/retry"
	"headgate/internal/wakeup"
	"headgate/vip/bfd"
)

// The pause before the next connection doubles from the first to the second.
const (
	firstRetry = 100 * time.Millisecond
	lastRetry  = 3 * time.Second
)

// penalty is how long a router may turn a neighbor away after an error, as BIRD does. That must not hide the error itself.
const penalty = 5 * time.Minute

// peer connects to one router again and again.
type peer struct {
	bgpconfig.Peer
	speaker   *Speaker
	log       *slog.Logger
	stop      func()
	outdated  chan struct{} // capacity 1: the session reads what is wanted now
	pathDown  chan struct{} // capacity 1: BFD has failed
	stopBFD   func()
	watched   [2]netip.Addr // this host and the router, as BFD knows them
	refusedAt time.Time     // when the last OPEN was refused
	ifRefused string        // see fault.ifRefused; it lasts until a session is established
	offer     offer
	link      linkState

	mu       sync.Mutex // guards the rest
	state    bgpconfig.Session
	password bgpconfig.Password // of the last connection
	bfd      *bfd.Link
	conn     *net.TCPConn                          // nil unless established
	carried  []bgpconfig.Family                    // by conn
	sent     map[netip.Prefix]bgpconfig.Attributes // replaced, never changed
	revision uint64                                // of sent
}

func newPeer(s *Speaker, settings bgpconfig.Peer) *peer {
	p := &peer{
		Peer: settings, speaker: s, log: s.log.With("peer", settings.Name), outdated: make(chan struct{}, 1), pathDown: make(chan struct{}, 1), stopBFD: func() {},
		offer: offer{holdTime: settings.HoldTime}, link: linkState{advertising: settings.Unnumbered()},
		state: bgpconfig.Session{Peer: settings.Name, Address: settings.Address.Addr(), ASN: settings.ASN, LocalASN: settings.LocalASN, Since: time.Now()},
	}
	if p.AO != (bgpconfig.AO{}) {
		p.state.Authentication = "tcp-ao"
	} else if p.Password != "" || p.PasswordFile != "" {
		p.state.Authentication = "md5"
	}
	if p.BFD != (bgpconfig.BFD{}) {
		p.state.BFD = "down"
	}
	return p
}

func (p *peer) run(ctx context.Context) {
	defer func() { p.stopBFD() }()
	backoff := retry.Backoff{Initial: firstRetry, Max: lastRetry}
	for pause := backoff.Initial; ; pause = backoff.Next(pause) {
		err := p.attempt(ctx)
		if ctx.Err() != nil {
			p.down(ctx, failf(bgpconfig.Lost, "this host has closed the session"), slog.LevelInfo)
			return
		}
		if was := p.status(); was.Established && time.Since(was.Since) > lastRetry {
			pause = firstRetry
		}
		if !p.adaptOffer(err) {
			p.down(ctx, err, slog.LevelWarn)
		}
		if !retry.Sleep(ctx, pause) {
			return
		}
	}
}

// attempt connects, and returns why the session did not come up or has ended.
func (p *peer) attempt(ctx context.Context) error {
	var s *session
	err := p.speaker.Within(func() error {
		router, err := p.resolve(ctx)
		if err != nil {
			return err
		}
		at, err := locate(router)
		if err != nil {
			return err
		}
		if err := p.watchPath(ctx, router, at); err != nil {
			return err
		}
		password, err := readPassword(p.Peer)
		if err != nil {
			return err
		}
		p.change(func() { p.password = password })
		conn, err := connect(ctx, router, at, password)
		if err == nil {
			s = newSession(p, conn, at)
		}
		return err
	})
	if err != nil {
		return err
	}
	return s.run(ctx)
}

// watchPath keeps BFD running from the source address. It outlives sessions, because some routers accept none before BFD is up. It outlives
// ctx until run returns: FRR takes the end of BFD for a failure, and then drops the routes of a session that has not closed yet.
func (p *peer) watchPath(ctx context.Context, router bgpconfig.Peer, at site) error {
	ends := [2]netip.Addr{at.source, router.Address.Addr()}
	if ends == p.watched {
		return nil
	}
	if p.BFD != (bgpconfig.BFD{}) {
		router.Multihop = router.Multihop || at.distant // an internal peer may be distant without that setting
		link, err := bfd.Open(ctx, at.source, router)
		if err != nil {
			return err
		}
		p.stopBFD()
		p.stopBFD = start(context.WithoutCancel(ctx), func(ctx context.Context) {
			if err := link.Run(ctx, func() { wakeup.Send(p.pathDown) }, p.speaker.pathsChanged); err != nil && ctx.Err() == nil {
				p.log.Error("BFD has stopped", "err", err)
			}
		})
		p.change(func() { p.bfd = link })
	}
	p.watched = ends
	p.change(func() {
		p.state.Source = at.source
		p.state.Address = router.Address.Addr()
	})
	return nil
}

func (p *peer) change(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
}

func (p *peer) up(s *session) {
	p.change(func() {
		p.conn = s.conn
		p.revision = 0
		p.carried = slices.DeleteFunc(slices.Clone(s.families), func(f bgpconfig.Family) bool { return s.nextHops[f] == nil })
		p.state.Established = true
		p.state.Since = time.Now()
		p.state.Fault = ""
		p.state.Message = ""
		p.state.ASN = s.asn
		p.state.Families = s.families
		p.state.HoldSeconds = int(s.holdTime / time.Second)
	})
	p.refusedAt = time.Time{}
	p.ifRefused = ""
	p.log.Info("BGP session established", "address", p.status().Address, "asn", s.asn)
	p.speaker.pathsChanged()
}

// down records a failure, and logs it unless it is the same as before.
func (p *peer) down(ctx context.Context, err error, level slog.Level) {
	f := &fault{kind: bgpconfig.LocalError, message: err.Error()}
	errors.As(err, &f)
	was := p.status()
	switch {
	case f.ifRefused != "":
		p.ifRefused = f.ifRefused
	case f.kind == bgpconfig.Rejected && p.ifRefused != "":
		f = &fault{kind: bgpconfig.Rejected, message: p.ifRefused}
	case f.kind == bgpconfig.Rejected && p.Interface() != "":
		p.link.advertising = true
	}
	switch f.kind {
	case bgpconfig.WrongPeerASN, bgpconfig.WrongLocalASN, bgpconfig.WrongHoldTime, bgpconfig.ProtocolError:
		p.refusedAt = time.Now()
	case bgpconfig.Rejected, bgpconfig.PortClosed:
		if !p.refusedAt.IsZero() && time.Since(p.refusedAt) < penalty {
			return
		}
	default:
		p.refusedAt = time.Time{}
	}
	p.change(func() {
		p.conn, p.carried, p.sent = nil, nil, nil
		p.state.Fault = f.kind
		p.state.Message = f.message
		p.state.Unsent = ""
		p.state.Families = nil
		p.state.HoldSeconds = 0
		if was.Established {
			p.state.Established = false
			p.state.Since = time.Now()
			p.state.Drops = was.Drops + 1
		}
	})
	if was.Established {
		p.speaker.pathsChanged()
	}
	if was.Fault != f.kind {
		p.log.Log(ctx, level, "BGP session down", "address", was.Address, "reason", f.kind, "err", f.message)
	}
}

func (p *peer) status() bgpconfig.Session {
	p.mu.Lock()
	defer p.mu.Unlock()
	state := p.state
	state.Announced = len(p.sent)
	if p.bfd != nil {
		path := p.bfd.Status()
		state.BFD, state.BFDDetectionMillis = path.State, path.Detection.Milliseconds()
		if path.Broken && state.Established {
			state.Unsent = "BFD has failed, so this router gets only the routes that no other router or edge host can serve: " +
				"check the link to the router, and that UDP port 3784 (multihop: 4784) is open in both directions"
		}
	}
	return state
}

// pathIsBroken reports that BFD was up, has failed, and has not recovered. TCP may still pass, for example if one link of a bundle is bad.
// The session is not held back as RFC 5882 section 4.1 suggests, because some routers run BFD only while it is up. Its routes are.
func (p *peer) pathIsBroken() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.bfd != nil && p.bfd.Status().Broken
}

func (p *peer) carries(family bgpconfig.Family) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Contains(p.carried, family)
}

func (p *peer) routes() map[netip.Prefix]bgpconfig.Attributes {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.sent
}

// delivered reports whether the peer has got a revision, or has no session.
func (p *peer) delivered(revision uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.conn == nil || p.revision >= revision && acknowledged(p.conn)
}

// passwordChanged is false for a file that cannot be read: the session that works is kept.
func (p *peer) passwordChanged() bool {
	password, err := readPassword(p.Peer)
	p.mu.Lock()
	defer p.mu.Unlock()
	return err == nil && p.password != "" && password != p.password
}
