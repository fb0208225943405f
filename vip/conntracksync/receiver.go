package conntracksync

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"headgate/internal/retry"
	"headgate/vip/conntrack"
)

// maxSessions bounds the incoming connections. Those from other addresses than the members' cost no handshake.
const maxSessions = 32

func (c *Copier) accept(ctx context.Context, listener net.Listener) {
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	var sessions errgroup.Group
	sessions.SetLimit(maxSessions)
	for {
		c.Rest()
		conn, err := listener.Accept()
		if err != nil && retry.Sleep(ctx, retryInterval) {
			continue
		} else if err != nil {
			break
		}
		host := c.memberAt(conn.RemoteAddr())
		serve := func() error {
			err := c.receive(ctx, conn, host)
			c.Log.Debug("no more copies from a host", "peer", host, "err", err)
			return conn.Close()
		}
		if host == "" || !sessions.TryGo(serve) {
			_ = conn.Close() // nothing was written
		}
	}
	_ = sessions.Wait() // each has logged its end
}

func (c *Copier) memberAt(remote net.Addr) string {
	from, _ := netip.ParseAddrPort(remote.String())
	for host, a := range c.Edge.Members() {
		if a == from.Addr() {
			return host
		}
	}
	return ""
}

func (c *Copier) receive(ctx context.Context, plain net.Conn, host string) error {
	defer context.AfterFunc(ctx, func() { _ = plain.Close() })()
	config, err := secure(c.Edge.Keys())
	if err != nil {
		return err
	}
	table, err := conntrack.Open(c.Rest)
	if err != nil {
		return err
	}
	defer table.Close()
	conn := tls.Server(plain, config)
	r := receiver{Copier: c, host: host, table: table}
	input := bufio.NewReader(conn)
	answered := time.Now()
	_ = conn.SetDeadline(answered.Add(silenceLimit)) // if it is closed, the read fails
	var record [recordBytes]byte
	for {
		if _, err := io.ReadFull(input, record[:]); err != nil {
			return err
		}
		op, f := parseRecord(&record)
		if err := r.take(op, f); err != nil && c.refused.Add(1) == 1 {
			c.Log.Warn("the kernel refused the copy of a connection; further ones are only counted", "peer", host, "err", err)
		}
		if op != opPing && op != opEnd && time.Since(answered) < pingInterval {
			continue
		}
		if err := verify(conn.ConnectionState(), c.Edge.Keys()); err != nil { // a rotation may have retired the key
			return err
		}
		answered = time.Now()
		_ = conn.SetDeadline(answered.Add(silenceLimit)) // as above
		if _, err := conn.Write([]byte{op}); err != nil {
			return err
		}
	}
}

// receiver takes the records of one host.
type receiver struct {
	*Copier
	host  string
	table *conntrack.Table
	// Of the snapshot that is arriving; nil without one.
	covered map[netip.Addr]bool
	listed  map[conntrack.Key]bool
}

func (r *receiver) fromOwner(f conntrack.Flow) bool {
	owner, _ := r.Edge.Owner(f.Service.Addr())
	return owner == r.host
}

// take lets only the owner replace or delete entries. Another host may have been cut off, and have outdated ones.
func (r *receiver) take(op byte, f conntrack.Flow) error {
	if op != opCover && op != opBind && r.Spread(f.Service.Addr()) {
		return r.takeSpread(r.table, op, f)
	}
	switch op {
	case opCover:
		if r.covered == nil {
			r.covered = map[netip.Addr]bool{}
			r.listed = map[conntrack.Key]bool{}
		}
		r.covered[f.Service.Addr()] = r.fromOwner(f)
	case opPut:
		if r.listed != nil {
			r.listed[f.Key] = true
		}
		if r.fromOwner(f) {
			return r.table.Put(f)
		}
		if err := r.table.Add(f); !errors.Is(err, unix.EEXIST) {
			return err
		}
	case opBind:
		r.bind(f)
	case opDelete:
		if r.fromOwner(f) {
			return r.table.DeleteCopy(f.Key)
		}
	case opEnd:
		covered := r.covered
		listed := r.listed
		if r.covered, r.listed = nil, nil; covered != nil {
			return r.table.DeleteFunc(conntrack.Mark, func(f conntrack.Flow) bool {
				return covered[f.Service.Addr()] && f.Movable() && !listed[f.Key] && r.fromOwner(f)
			})
		}
	}
	return nil
}
