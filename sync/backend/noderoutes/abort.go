package noderoutes

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

const (
	// Stuck connections are searched twice a second for a while after the unreachable addresses have changed. Later searches are rare, because
	// the proxy opens no new ones.
	young, seldom = 30 * time.Second, 10 * time.Second
	// pausePerSocket keeps the listing cheap on a host with many clients: 100,000 sockets are listed every 2 s.
	pausePerSocket = 20 * time.Microsecond
)

// aborter ends the proxy's connections that wait in vain for an unreachable address, as `ss --kill` does. The proxy then tries another
// peer at once, instead of after its read time-out. A connection that is not retransmitting is left alone, so a wrong verdict costs little.
type aborter struct {
	config  Config
	socket  *nl.SocketHandle
	err     error // why there is no socket
	warned  bool
	last    []netip.Prefix
	changed time.Time
	next    time.Time
	// abandoned are the endpoints whose connections have been reset already.
	abandoned []netip.AddrPort
}

func openAborter(c Config) *aborter {
	socket, err := nl.Subscribe(unix.NETLINK_SOCK_DIAG)
	return &aborter{config: c, socket: &nl.SocketHandle{Socket: socket}, err: err}
}

// look aborts what is stuck, if that is due.
func (a *aborter) look(unreachable []netip.Prefix) {
	if !slices.Equal(unreachable, a.last) {
		a.last = unreachable
		a.changed = time.Now()
		a.next = time.Time{}
	}
	if len(unreachable) == 0 || time.Now().Before(a.next) {
		return
	}
	stuck, listed, err := a.find(func(s tcpSocket) bool {
		isProbe := s.state() == netlink.TCP_SYN_SENT && time.Since(a.changed) > young
		return s.retransmits() && !isProbe && slices.ContainsFunc(unreachable, func(p netip.Prefix) bool { return p.Contains(s.remote()) })
	})
	a.next = time.Now().Add(time.Duration(listed) * pausePerSocket)
	if time.Since(a.changed) > young {
		a.next = a.next.Add(seldom)
	}
	a.abort(stuck, err)
}

// resetAbandoned ends all connections to the endpoints that are new in the list, even idle ones such as a quiet WebSocket.
func (a *aborter) resetAbandoned(abandoned []netip.AddrPort) {
	added := map[netip.AddrPort]bool{}
	for _, endpoint := range abandoned {
		added[endpoint] = true
	}
	for _, endpoint := range a.abandoned {
		delete(added, endpoint)
	}
	a.abandoned = abandoned
	if len(added) == 0 {
		return
	}
	stuck, _, err := a.find(func(s tcpSocket) bool { return added[netip.AddrPortFrom(s.remote(), s.remotePort())] })
	a.abort(stuck, err)
	if a.config.ResetForwarded != nil {
		a.config.ResetForwarded(added)
	}
}

// abort destroys the sockets that find has returned, and logs the result together with the error of find.
func (a *aborter) abort(stuck []tcpSocket, err error) {
	for _, s := range stuck {
		a.config.Rest()
		_, failure := a.request(nl.SOCK_DESTROY, unix.NLM_F_ACK, s.family(), s.id()).Execute(unix.NETLINK_SOCK_DIAG, 0)
		err = cmp.Or(err, unlessGone(failure))
	}
	switch {
	case err == nil && len(stuck) > 0:
		a.config.Log.Info("aborted connections to unreachable nodes", "count", len(stuck), "example", stuck[0].remote())
	case err != nil && !a.warned:
		a.warned = true
		a.config.Log.Warn("cannot abort connections to unreachable nodes (CONFIG_INET_DIAG_DESTROY); their requests wait for a time-out", "err", err)
	}
}

// find returns the stuck connections, and how many sockets it has looked at.
func (a *aborter) find(isStuck func(tcpSocket) bool) (stuck []tcpSocket, listed int, err error) {
	if a.err != nil {
		return nil, 0, a.err
	}
	listening := map[uint16]bool{}
	hosts := a.config.Hosts()
	take := func(message []byte) bool {
		a.config.Rest()
		listed++
		if len(message) < len(tcpSocket{}) {
			return true
		}
		switch s := tcpSocket(message); {
		case s.state() == netlink.TCP_LISTEN:
			listening[s.localPort()] = true
		case !a.config.IsProxy(s.uid()):
		case slices.Contains(hosts, s.remote()): // the end of a heartbeat session would look like a crash
		case isStuck(s):
			stuck = append(stuck, s)
		}
		return true
	}
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		dump := a.request(nl.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP, family, tcpSocket{}.id())
		if err := dump.ExecuteIter(unix.NETLINK_SOCK_DIAG, nl.SOCK_DIAG_BY_FAMILY, take); unlessGone(err) != nil {
			return nil, listed, fmt.Errorf("list TCP sockets: %w", err)
		}
	}
	// Pods and nodes may be clients, too.
	return slices.DeleteFunc(stuck, func(s tcpSocket) bool { return listening[s.localPort()] }), listed, nil
}

// request holds a struct inet_diag_req_v2. The library's own functions can neither rest during a listing nor abort over IPv6.
func (a *aborter) request(kind, flags int, family byte, id []byte) *nl.NetlinkRequest {
	const states = 1<<netlink.TCP_ESTABLISHED | 1<<netlink.TCP_SYN_SENT | 1<<netlink.TCP_LISTEN
	r := nl.NewNetlinkRequest(kind, flags)
	r.Sockets = map[int]*nl.SocketHandle{unix.NETLINK_SOCK_DIAG: a.socket}
	r.AddRawData(slices.Concat([]byte{family, unix.IPPROTO_TCP, 0, 0}, nl.Uint32Attr(states), id))
	return r
}

// tcpSocket is a struct inet_diag_msg; see sock_diag(7).
type tcpSocket [72]byte

func (s tcpSocket) family() byte       { return s[0] }
func (s tcpSocket) state() byte        { return s[1] }
func (s tcpSocket) retransmits() bool  { return s[3] > 0 }
func (s tcpSocket) id() []byte         { return s[4:52] }
func (s tcpSocket) localPort() uint16  { return binary.BigEndian.Uint16(s[4:]) }
func (s tcpSocket) remotePort() uint16 { return binary.BigEndian.Uint16(s[6:]) }
func (s tcpSocket) uid() int           { return int(binary.NativeEndian.Uint32(s[64:])) }

func (s tcpSocket) remote() netip.Addr {
	if s.family() == unix.AF_INET {
		return netip.AddrFrom4([4]byte(s[24:]))
	}
	return netip.AddrFrom16([16]byte(s[24:])).Unmap()
}
