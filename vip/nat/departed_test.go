package nat

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/vip/conntrack"
)

// reuseLab has a service whose pod can be replaced, and a client that keeps its source port.
type reuseLab struct {
	*lab
	from              *netns.Namespace
	key               forward.Key
	to, first, second netip.AddrPort
}

func forEachKindOfService(t *testing.T, test func(l *reuseLab)) {
	const secondPodByte = 4
	for name, c := range map[string]struct {
		address           func(byte) netip.Addr
		wildcard, isLocal bool
	}{
		"IPv4":                   {address: lanAddress},
		"IPv6":                   {address: lanAddress6},
		"all IPv4 addresses":     {address: lanAddress, wildcard: true},
		"all IPv6 addresses":     {address: lanAddress6, wildcard: true},
		"a client on the host":   {address: lanAddress, isLocal: true},
		"an IPv6 client on host": {address: lanAddress6, isLocal: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			at := func(lastByte byte) netip.AddrPort { return netip.AddrPortFrom(c.address(lastByte), 80) }
			l := &reuseLab{lab: newLab(t), to: at(gatewayByte), first: at(podByte), second: at(secondPodByte)}
			l.pod.AddAddress(t, "eth0", netip.PrefixFrom(l.second.Addr(), l.second.Addr().BitLen()))
			l.from, l.key = l.client, forward.Key{Address: l.to, Transport: model.TCP}
			if c.isLocal {
				l.from = l.edge
			}
			if c.wildcard {
				l.key.Address = netip.AddrPortFrom(netip.PrefixFrom(l.to.Addr(), 0).Masked().Addr(), 80)
			}
			l.serve(l.first)
			test(l)
		})
	}
}

func (l *reuseLab) serve(pod netip.AddrPort, lingering ...netip.AddrPort) {
	l.applyServices(Network{ReplyPaths: []ReplyPath{{}}}, map[forward.Key]*forward.Service{
		l.key: {Key: l.key, Peers: []forward.Peer{{Address: pod, Weight: 1}}, Lingering: lingering},
	})
}

// dial returns both ends of a new connection from the client's fixed port.
func (l *reuseLab) dial() (client, pod net.Conn, err error) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{Port: 40000}, Timeout: 10 * time.Second, KeepAlive: -1}
	err = l.from.Do(func() (err error) { client, err = dialer.DialContext(l.Context(), "tcp", l.to.String()); return err })
	if err != nil {
		return nil, nil, err
	}
	pod, err = l.listeners[80].Accept()
	l.must(err)
	l.Cleanup(func() { _, _ = client.Close(), pod.Close() })
	return client, pod, nil
}

// leaveEntry opens a connection whose ends both lose power.
func (l *reuseLab) leaveEntry() {
	client, pod, err := l.dial()
	l.must(err)
	l.must(errors.Join(netns.Vanish(client), netns.Vanish(pod)))
}

// isBalancedAnew reports whether the kernel has replaced the entry by itself, as newer ones do for a client on the host.
func (l *reuseLab) isBalancedAnew(pod net.Conn) bool {
	return l.from == l.edge && pod.LocalAddr().String() == l.second.String()
}

func (l *reuseLab) wantPod(want netip.AddrPort) {
	l.Helper()
	_, pod, err := l.dial()
	l.must(err)
	if got := netip.MustParseAddrPort(pod.LocalAddr().String()); got != want && !l.isBalancedAnew(pod) {
		l.Errorf("the connection has reached %s, want %s", got, want)
	}
}

func (l *reuseLab) wantRefusal() {
	l.Helper()
	if _, pod, err := l.dial(); err == nil && !l.isBalancedAnew(pod) {
		l.Errorf("the connection has reached %s, want it refused", pod.LocalAddr())
	} else if err != nil && !errors.Is(err, unix.ECONNREFUSED) {
		l.Errorf("got %v, want the connection refused", err)
	}
}

func TestAReusedPortDoesNotReachAnAddressThatHasLeft(t *testing.T) {
	forEachKindOfService(t, func(l *reuseLab) {
		l.leaveEntry()
		l.serve(l.second)
		l.wantRefusal()
	})
}

func TestAReusedPortReachesItsOwnPodAfterARefusal(t *testing.T) {
	forEachKindOfService(t, func(l *reuseLab) {
		l.leaveEntry()
		l.serve(l.second)
		netns.Eventually(l.T, time.Minute, "the reset has ended the entry", func() bool {
			_, pod, err := l.dial()
			if err == nil && pod.LocalAddr().String() != l.second.String() {
				l.Fatalf("the connection has reached %s", pod.LocalAddr())
			}
			return err == nil
		})
	})
}

func TestAPodThatLeavesWhileNoProcessRunsIsNotReached(t *testing.T) {
	forEachKindOfService(t, func(l *reuseLab) {
		l.leaveEntry()
		l.restart()
		l.serve(l.second)
		l.wantRefusal()
	})
}

func TestARebootedClientReachesAPodThatIsStillListed(t *testing.T) {
	for name, change := range map[string]func(*reuseLab){
		"ready":           func(*reuseLab) {},
		"not ready":       func(l *reuseLab) { l.serve(l.second, l.first) },
		"listed again":    func(l *reuseLab) { l.serve(l.second); l.serve(l.first) },
		"after a restart": func(l *reuseLab) { l.restart(); l.serve(l.first) },
	} {
		t.Run(name, func(t *testing.T) {
			forEachKindOfService(t, func(l *reuseLab) {
				l.leaveEntry()
				change(l)
				l.wantPod(l.first)
			})
		})
	}
}

// A changed selector removes a pod that goes on running.
func TestAPodThatHasLeftKeepsItsOpenConnection(t *testing.T) {
	forEachKindOfService(t, func(l *reuseLab) {
		client, pod, err := l.dial()
		l.must(err)
		l.serve(l.second)
		for _, ends := range [][2]net.Conn{{client, pod}, {pod, client}} {
			_, err := ends[0].Write([]byte("x"))
			l.must(errors.Join(err, ends[1].SetReadDeadline(time.Now().Add(10*time.Second))))
			_, err = io.ReadFull(ends[1], make([]byte, 1))
			l.must(err)
		}
	})
}

func TestACopiedEntryDoesNotLeadToAnAddressThatHasLeft(t *testing.T) {
	l := newLab(t)
	l.apply(Network{ReplyPaths: []ReplyPath{{}}})
	service := netip.AddrPortFrom(lanAddress(gatewayByte), 80)
	l.must(l.table.Add(conntrack.Flow{
		Key:     conntrack.Key{Protocol: unix.IPPROTO_TCP, Client: netip.AddrPortFrom(lanAddress(clientByte), 40000), Service: service},
		Backend: netip.AddrPortFrom(lanAddress(podByte), 8080), Source: netip.AddrPortFrom(service.Addr(), 40000), TimeoutSeconds: 600,
	}))
	var stranger net.Listener
	l.must(l.pod.Do(func() (err error) { stranger, err = net.ListenTCP("tcp", &net.TCPAddr{Port: 8080}); return err }))
	defer stranger.Close()
	l.listeners[80].Close()
	l.listeners[80] = stranger
	(&reuseLab{lab: l, from: l.client, to: service}).wantRefusal()
}

func TestARemovedServiceLeavesNoBackends(t *testing.T) {
	needs.OrSkip(t, needs.Programs("nft"))
	forEachKindOfService(t, func(l *reuseLab) {
		l.restart()
		l.key.Address = netip.AddrPortFrom(l.key.Address.Addr(), 82)
		l.serve(l.second)
		if rules := mustRun(l.T, l.edge, "nft list ruleset"); strings.Contains(rules, l.first.Addr().String()+" . 80") {
			l.Errorf("the rules still name %s:\n%s", l.first, rules)
		}
	})
}
