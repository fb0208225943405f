package gossip

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"headgate/internal/retry"
	"headgate/internal/wakeup"
)

// This file handles name clashes, in which two edge hosts are configured with the same name. memberlist does not resolve them, so the two
// processes contact each other, and the younger one "refuses to serve". It keeps running, but takes no virtual IPs (VIPs) for as long as
// NameClashMessage returns a message.

const (
	// clashTieWindow is the age difference up to which two processes count as equally old, so that their random instance numbers decide the
	// clash. Such small differences are unreliable, because the two ages are measured at different moments.
	clashTieWindow = time.Second
	// newProcessAge is the age up to which a process counts as newly started. A new process will probably lose a clash. So it refuses to serve
	// as soon as it sees its name at another address, even before it has contacted the other process.
	newProcessAge = 30 * time.Second
	// maxClashPollFailures is the number of consecutive failed polls after which the other process counts as gone.
	maxClashPollFailures = 3
)

// clash is the state of a name clash with another process. The zero value means that there is none.
type clash struct {
	address        string
	failedPolls    int
	refusesToServe bool // this host refuses to serve, because it has lost the clash or the clash is not decided yet
	message        string
}

type clashParty struct {
	address        string
	instance       uint64
	age            time.Duration
	refusesToServe bool
}

func (g *Gossip) NameClashMessage() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.clash.refusesToServe {
		return ""
	}
	return g.clash.message
}

func (g *Gossip) refusesToServe() bool { return g.NameClashMessage() != "" }

// suspectClash is called when memberlist sees our name at another address. That may just be an earlier address of this host, so
// watchClash checks it. suspectClash does not block.
func (g *Gossip) suspectClash(address netip.AddrPort) {
	g.mu.Lock()
	if g.clash.address == "" {
		g.clash.address = address.String()
		if g.age() < newProcessAge {
			g.clash.refusesToServe = true
			g.clash.message = fmt.Sprintf("the host at %s has, or recently had, the same name %s: checking with that host", address, g.cfg.Host)
		}
	}
	g.mu.Unlock()
	wakeup.Send(g.clashSuspected)
	wakeup.Send(g.changed)
}

// The other process must have proven that it knows the group's shared secret.
func (g *Gossip) resolveNameClash(theirs clashParty) {
	ours := clashParty{instance: g.instance, age: g.age(), refusesToServe: g.refusesToServe()}
	message := fmt.Sprintf("the host at %s also has the name %s, and started earlier, so this host does not serve; "+
		"give this host a unique name",
		theirs.address, g.cfg.Host)
	lost := losesClash(ours, theirs)
	if !lost {
		message = fmt.Sprintf("the host at %s also has the name %s, and started later, so that host does not serve; give that host a unique name",
			theirs.address, g.cfg.Host)
	}
	g.mu.Lock()
	if g.clash.address == "" {
		g.clash.address = theirs.address
	}
	g.clash.failedPolls = 0
	g.clash.refusesToServe = lost
	g.clash.message = message
	g.mu.Unlock()
	g.conditions.record(NameClash, theirs.address, message)
	wakeup.Send(g.clashSuspected) // watchClash keeps polling the other process, to notice when it is gone.
	wakeup.Send(g.changed)
}

// The other process must compute the opposite result of losesClash.
//
// If exactly one process already refuses to serve, that process loses. This keeps the result stable even if the two processes measure their
// age difference differently.
func losesClash(ours, theirs clashParty) bool {
	if ours.refusesToServe != theirs.refusesToServe {
		return ours.refusesToServe
	}
	if (ours.age - theirs.age).Abs() > clashTieWindow {
		return ours.age < theirs.age
	}
	return ours.instance < theirs.instance
}

func (g *Gossip) watchClash(ctx context.Context) {
	for {
		g.mu.Lock()
		address := g.clash.address
		g.mu.Unlock()
		if address == "" {
			select {
			case <-ctx.Done():
				return
			case <-g.clashSuspected:
				continue
			}
		}
		g.pollClashingHost(ctx, address)
		if !retry.Sleep(ctx, g.cfg.JoinInterval) {
			return
		}
	}
}

func (g *Gossip) pollClashingHost(ctx context.Context, address string) {
	theirGreeting, response, err := g.sendHello(ctx, address)
	if ctx.Err() != nil {
		return
	}
	authenticated := err == nil && theirGreeting.Verdict == welcome
	hasOurName := theirGreeting.Host == g.cfg.Host
	isThisProcess := response.Instance == g.instance
	switch {
	case authenticated && hasOurName && !isThisProcess:
		g.resolveNameClash(clashParty{
			address: address, instance: response.Instance, age: time.Duration(response.AgeMs) * time.Millisecond,
			refusesToServe: response.RefusesToServe,
		})
	case err == nil && !hasOurName:
		g.endClash(address)
	case err == nil && isThisProcess:
		g.endClash(address)
	default: // no response, or one that is not authenticated
		g.mu.Lock()
		g.clash.failedPolls++
		gone := g.clash.failedPolls >= maxClashPollFailures
		g.mu.Unlock()
		if gone {
			g.endClash(address)
		}
	}
}

func (g *Gossip) endClash(address string) {
	g.mu.Lock()
	g.clash = clash{}
	g.mu.Unlock()
	g.conditions.clear(address, NameClash)
	wakeup.Send(g.changed)
}
