package gossip

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"headgate/internal/retry"
	"headgate/internal/wakeup"
)

// If two hosts have one name, the younger process refuses to serve. memberlist alone would treat both as members.

const (
	// clashTies is the difference in age below which the instance number decides, because the two ages are read at different times.
	clashTies = time.Second
	// clashYoung is the age until which a host that sees its name taken refuses to serve even before it has asked the other one.
	clashYoung = 30 * time.Second
	// clashTries is how many unanswered questions in a row mean that the other one is gone.
	clashTries = 3
)

// clash is what is known of another process with our name.
type clash struct {
	address string // where it was seen; "": nowhere
	asked   int    // unanswered questions
	refused bool   // we lost, or may lose
	message string
}

// namesake is what another process with our name reports about itself.
type namesake struct {
	address  string
	instance uint64
	age      time.Duration
	refused  bool
}

// Clash says why this host must not serve: an older process bears its name. "" while none is known.
func (g *Gossip) Clash() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.clash.refused {
		return ""
	}
	return g.clash.message
}

func (g *Gossip) refused() bool { return g.Clash() != "" }

// suspectClash notes that memberlist saw our name at another address, which may be an earlier one of ours. It does not block.
func (g *Gossip) suspectClash(at netip.AddrPort) {
	g.mu.Lock()
	if g.clash.address == "" {
		g.clash.address = at.String()
		if g.age() < clashYoung {
			g.clash.refused = true
			g.clash.message = fmt.Sprintf("the host at %s bears the name %s already, or did until now: asking it", at, g.cfg.Host)
		}
	}
	g.mu.Unlock()
	wakeup.Send(g.rivals)
	wakeup.Send(g.changed)
}

// decideClash decides a clash with another process that has proven to know the secret.
func (g *Gossip) decideClash(r namesake) {
	ours := namesake{instance: g.instance, age: g.age(), refused: g.refused()}
	message := fmt.Sprintf("the host at %s bears the name %s, too, and is older: this host does not serve; give it a name of its own", r.address, g.cfg.Host)
	lost := loses(ours, r)
	if !lost {
		message = fmt.Sprintf("the host at %s bears the name of this one, %s, and is younger: it does not serve; give it a name of its own", r.address, g.cfg.Host)
	}
	g.mu.Lock()
	if g.clash.address == "" {
		g.clash.address = r.address
	}
	g.clash.asked = 0
	g.clash.refused = lost
	g.clash.message = message
	g.mu.Unlock()
	g.conditions.note(NameClash, r.address, message)
	wakeup.Send(g.rivals)
	wakeup.Send(g.changed)
}

// loses gives opposite answers on the two sides. A process that has refused keeps refusing while the other serves, which also settles a tie
// that the two judged differently.
func loses(ours, theirs namesake) bool {
	if ours.refused != theirs.refused {
		return ours.refused
	}
	if d := ours.age - theirs.age; d > clashTies || d < -clashTies {
		return d < 0
	}
	return ours.instance < theirs.instance
}

// watchClash polls the other process until it is gone or has another name.
func (g *Gossip) watchClash(ctx context.Context) {
	for {
		g.mu.Lock()
		at := g.clash.address
		g.mu.Unlock()
		if at == "" {
			select {
			case <-ctx.Done():
				return
			case <-g.rivals:
				continue
			}
		}
		g.askRival(ctx, at)
		if !retry.Sleep(ctx, g.cfg.JoinInterval) {
			return
		}
	}
}

func (g *Gossip) askRival(ctx context.Context, at string) {
	who, a, err := g.introduce(ctx, at)
	switch {
	case ctx.Err() != nil:
	case err == nil && who.Verdict == welcome && who.Host == g.cfg.Host && a.Instance != g.instance:
		g.decideClash(namesake{address: at, instance: a.Instance, age: time.Duration(a.AgeMs) * time.Millisecond, refused: a.Refused})
	case err == nil && who.Host != g.cfg.Host || err == nil && a.Instance == g.instance:
		g.forgetRival(at)
	default:
		g.mu.Lock()
		g.clash.asked++
		gone := g.clash.asked >= clashTries
		g.mu.Unlock()
		if gone {
			g.forgetRival(at)
		}
	}
}

func (g *Gossip) forgetRival(at string) {
	g.mu.Lock()
	g.clash = clash{}
	g.mu.Unlock()
	g.conditions.clear(at, NameClash)
	wakeup.Send(g.changed)
}
