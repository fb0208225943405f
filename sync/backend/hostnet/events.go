package hostnet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"headgate/internal/wakeup"
)

const (
	// resync covers what causes no event, such as a new resolv.conf or a flushed neighbour table.
	resync = 10 * time.Second
	// retry is the wait after a pass that failed.
	retry = time.Second
	// The pause between two passes grows with the number of routes, so that a routing daemon that never rests cannot keep a core busy.
	minPause, pausePerRoute = 5 * time.Millisecond, 20 * time.Microsecond
)

// Events runs a function whenever a Reader may find something new.
type Events struct {
	reader *Reader
	conn   *netlink.Conn
	due    chan struct{} // capacity 1: many events need one pass
}

// Subscribe listens to links and routes of the caller's network namespace. Links are needed because IPv4 routes vanish with theirs
// without an event. Addresses are not: each usable one has a local route, and VIPs would report each refresh of their lifetime.
func (r *Reader) Subscribe() (*Events, error) {
	conn, err := netlink.Dial(unix.NETLINK_ROUTE, &netlink.Config{Groups: unix.RTMGRP_LINK | unix.RTMGRP_IPV4_ROUTE | unix.RTMGRP_IPV6_ROUTE})
	if err != nil {
		return nil, fmt.Errorf("subscribe to links and routes: %w", err)
	}
	return &Events{reader: r, conn: conn, due: make(chan struct{}, 1)}, nil
}

// Close ends the subscription. It may be called again.
func (e *Events) Close() { _ = e.conn.Close() } // nothing was written

// Trigger asks for a pass. It never blocks.
func (e *Events) Trigger() { wakeup.Send(e.due) }

// Run calls pass at once, after changes and periodically, until ctx ends. A pass that returns false is repeated soon.
func (e *Events) Run(ctx context.Context, pass func() bool) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return e.listen(ctx) })
	for ctx.Err() == nil {
		next := resync
		if !pass() {
			next = retry
		}
		select {
		case <-ctx.Done():
		case <-time.After(minPause + time.Duration(e.reader.listed)*pausePerRoute):
		}
		select {
		case <-ctx.Done():
		case <-e.due:
		case <-time.After(next):
		}
	}
	e.Close()
	return g.Wait()
}

func (e *Events) listen(ctx context.Context) error {
	for ctx.Err() == nil {
		messages, err := e.conn.Receive()
		switch {
		case errors.Is(err, unix.ENOBUFS), slices.ContainsFunc(messages, e.matters): // ENOBUFS: the kernel dropped events
			e.Trigger()
		case err != nil && ctx.Err() == nil:
			return fmt.Errorf("read events of links and routes: %w", err)
		}
		e.reader.rest()
	}
	return nil
}

// matters is false for routes of other tables, and for those that come and go with a VIP.
func (e *Events) matters(m netlink.Message) bool {
	if m.Header.Type != unix.RTM_NEWROUTE && m.Header.Type != unix.RTM_DELROUTE || len(m.Data) < unix.SizeofRtMsg {
		return true
	}
	if table := nl.DeserializeRtMsg(m.Data).Table; table != unix.RT_TABLE_LOCAL {
		return table == unix.RT_TABLE_MAIN
	}
	attributes, _ := nl.ParseRouteAttr(m.Data[unix.SizeofRtMsg:]) // what cannot be read may matter
	for _, a := range attributes {
		if a.Attr.Type == unix.RTA_DST {
			return !e.reader.vips[Addr(a.Value)]
		}
	}
	return true
}
