package reconcile

import (
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/sync/nginx/nginxproc"
)

// fakeGatewayPort is both a fake Builder and a fake Ports. It simulates a Gateway that asks for the port `wanted`, on a host where a
// systemd service occupies the port `taken`.
type onePort struct {
	*fakeBuilder
	wanted, taken atomic.Uint32
	refused       map[netip.AddrPort]string
}

func (p *onePort) RefusePorts(why map[netip.AddrPort]string) { p.refused = maps.Clone(why) }

func (p *onePort) Free(a netip.AddrPort) bool { return uint32(a.Port()) != p.taken.Load() }

func (p *onePort) Unavailable(a netip.AddrPort) (string, bool) {
	if p.Free(a) {
		return "", false
	}
	return "taken", true
}

func (p *onePort) InUse(a netip.AddrPort) (string, bool) { return p.Unavailable(a) }

func (*onePort) UDPInUse([]netip.AddrPort) map[netip.AddrPort]nginxproc.UDPSocket { return nil }

func (p *onePort) Build(s *snapshot.Snapshot, now time.Time) *compose.Result {
	r, a := p.fakeBuilder.Build(s, now), netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), uint16(p.wanted.Load()))
	r.Model.Gateways = &model.Gateways{}
	if why := p.refused[a]; why != "" {
		r.RefusedPorts = map[netip.AddrPort]string{a: why}
	} else {
		r.Model.Listeners = append(slices.Clone(r.Model.Listeners), model.Listener{Address: a, Scheme: model.HTTP, OpenedBy: "shop"})
	}
	return r
}

func (w *world) wantPort(number uint32) *onePort {
	p := &onePort{fakeBuilder: w.builder}
	p.wanted.Store(number)
	w.cfg.Builder, w.cfg.Ports = p, p
	return p
}

// A Gateway must not take the port of a systemd service that may only be restarting. The reload that opens the port comes only after
// the port has been free for the whole grace period. Until then, Ingresses are still pushed into nginx without a reload.
func TestAServiceThatRestartsKeepsItsPort(t *testing.T) {
	scenario(t, func(_ *testing.T, w *world) {
		p := w.wantPort(6443)
		p.taken.Store(6443)
		w.serve("a")
		w.wait(restartTime)
		p.taken.Store(0)
		w.wait(time.Minute)
		w.follow("a b", "push")
		w.wait(restartTime)
		w.want("a b", "reload")
	})
}

// Each new port needs a reload. While old workers have long-lived connections, the fifth reload must be postponed.
// Once those connections have closed, reloads are unlimited.
func TestNewPortsWaitOnlyWhileConnectionsAreAtStake(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		p := w.wantPort(8000)
		w.serve("a")
		w.change(func(n *fakeNginx) { n.lasting = true })
		for range 4 {
			p.wanted.Add(1)
			w.follow("a", "reload")
		}
		p.wanted.Add(1)
		w.follow("a b", "push")
		if refused := w.loop.Status().Result.RefusedPorts; len(refused) != 1 {
			t.Errorf("refused: %v", refused)
		}
		w.change(func(n *fakeNginx) { n.draining, n.lasting = 0, false })
		w.wait(2 * time.Second)
		w.want("a b", "reload")
		for range 20 {
			p.wanted.Add(1)
			w.follow("a b", "reload")
		}
	})
}
