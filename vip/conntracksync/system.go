package conntracksync

import (
	"context"
	"net"
	"net/netip"

	"headgate/vip/conntrack"
)

// flowTable is a handle on the kernel's table, for one goroutine.
type flowTable interface {
	Find(conntrack.Key) (conntrack.Flow, bool)
	OnProgress(func())
	List(mark uint32, visit func(conntrack.Flow)) error
	UpdateFunc(mark uint32, matches func(conntrack.Flow) bool, update func(conntrack.Flow) error) error
	Add(conntrack.Flow) error
	Renew(conntrack.Flow) error
	AssureCopy(conntrack.Key) error
	RecordFIN(conntrack.Flow) error
	RecordClose(conntrack.Flow) error
	Retire(conntrack.Key) error
	Delete(conntrack.Key) error
	Close()
}

type flowEvents interface {
	Wait(context.Context) error
	Drain(limit int, handle func(conntrack.Change, conntrack.Flow)) error
	Close()
}

// system is the kernel and the network, which the simulation replaces.
type system interface {
	openTable() (flowTable, error)
	watch() (flowEvents, error)
	listen(ctx context.Context, on netip.AddrPort) (net.Listener, error)
	dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error)
}

type linux struct{}

func (linux) openTable() (flowTable, error) { return conntrack.Open() }
func (linux) watch() (flowEvents, error)    { return conntrack.Watch() }

func (linux) listen(ctx context.Context, on netip.AddrPort) (net.Listener, error) {
	return new(net.ListenConfig).Listen(ctx, "tcp", on.String())
}

func (linux) dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	conn, err := new(net.Dialer).DialTCP(ctx, "tcp", netip.AddrPortFrom(from, 0), to)
	if err != nil {
		return nil, err
	}
	// Otherwise the kernel would retransmit after Close, and old records could arrive behind those of the next connection.
	_ = conn.SetLinger(0) // fails only on a closed socket
	return conn, nil
}
