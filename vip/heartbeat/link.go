package heartbeat

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/mdlayher/netlink"
	rawpacket "github.com/mdlayher/packet"
	"golang.org/x/sys/unix"

	"headgate/internal/rawio"
	"headgate/internal/retry"
	"headgate/internal/wakeup"
)

const (
	// etherType is IEEE 802 local experimental 1 (RFC 9542 section B.2).
	etherType      = 0x88B5
	ethernetHeader = 14
	// reopen is the longest wait before a missing or unusable link is tried again. A change that the kernel reports is handled at once.
	reopen = time.Second
)

// link is the heartbeat on one interface. The detector's lock guards own and conn.
type link struct {
	name string
	own  net.HardwareAddr // nil while the interface is not open
	conn rawio.Conn
}

// AlsoUse starts a link heartbeat on those interfaces that have none yet; it does not block. They keep it until Run ends. Members need
// not use them, so such a detector is never reported as lost.
func (d *Detector) AlsoUse(interfaces []string) {
	d.moreLinks.Store(new(slices.Clone(interfaces)))
	wakeup.Send(d.linksSet)
}

// addLinks follows what AlsoUse wants. The lock is held.
func (d *Detector) addLinks(ctx context.Context, running *sync.WaitGroup) {
	for _, name := range *d.moreLinks.Load() {
		if slices.ContainsFunc(d.links, func(l *link) bool { return l.name == name }) {
			continue
		}
		l := &link{name: name}
		d.links = append(d.links, l)
		d.judge.addOptional(linkVia(name))
		running.Go(func() { d.runLink(ctx, l) })
	}
}

// runLink keeps the heartbeat on the interface, through its absence, renaming and re-creation.
func (d *Detector) runLink(ctx context.Context, l *link) {
	changes := make(chan struct{}, 1) // capacity 1: the newest state of the interface is read
	var watching sync.WaitGroup
	watching.Go(func() { d.watchLinks(ctx, changes) })
	defer watching.Wait()
	told := ""
	for ctx.Err() == nil {
		err := d.useLink(ctx, l, changes, &told)
		if ctx.Err() != nil {
			return
		}
		if err.Error() != told { // the same reason again is not news
			told = err.Error()
			d.cfg.Log.Warn("no heartbeat on the link: relying on the other detectors", "iface", l.name, "err", err)
		}
		retry.SleepOrWake(ctx, reopen, changes)
	}
}

// useLink opens the interface, and sends and receives until the name refers to another one. It clears told once it works.
func (d *Detector) useLink(ctx context.Context, l *link, changes <-chan struct{}, told *string) error {
	iface, err := net.InterfaceByName(l.name)
	if err != nil {
		return fmt.Errorf("find the interface: %w", err)
	}
	if len(iface.HardwareAddr) != 6 {
		return errors.New("the interface has no Ethernet address")
	}
	conn, err := rawpacket.Listen(iface, rawpacket.Raw, etherType, nil)
	if errors.Is(err, unix.EPERM) {
		return fmt.Errorf("open a packet socket: %w: the process needs CAP_NET_RAW", err)
	}
	if err != nil {
		return fmt.Errorf("open a packet socket: %w", err)
	}
	raw, err := rawio.New(conn)
	if err != nil {
		return errors.Join(err, conn.Close())
	}
	if *told != "" {
		*told = ""
		d.cfg.Log.Info("heartbeat on the link again", "iface", l.name)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var running sync.WaitGroup
	d.do(func(time.Time) { l.own, l.conn = iface.HardwareAddr, raw })
	running.Go(func() { d.receiveLink(ctx, l, raw) })
	err = d.stay(ctx, iface, changes)
	d.do(func(time.Time) { l.own = nil })
	cancel()
	closing := conn.Close()
	running.Wait()
	return errors.Join(err, closing)
}

// stay returns when the name no longer refers to the opened interface.
func (d *Detector) stay(ctx context.Context, opened *net.Interface, changes <-chan struct{}) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-changes:
		}
		now, err := net.InterfaceByName(opened.Name)
		switch {
		case err != nil:
			return fmt.Errorf("the interface is gone: %w", err)
		case now.Index != opened.Index || now.HardwareAddr.String() != opened.HardwareAddr.String():
			return errors.New("the interface was recreated, or got another address")
		}
	}
}

func (d *Detector) sendLink(l *link, message outgoing) {
	if l.own != nil {
		broadcast := net.HardwareAddr{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
		_ = l.conn.Send(frame(broadcast, l.own, d.seal(message, overLink))) // down, or full: the member judges by what comes
	}
}

func frame(to, from net.HardwareAddr, payload []byte) []byte {
	b := make([]byte, 0, ethernetHeader+len(payload))
	b = append(b, to...)
	b = append(b, from...)
	b = append(b, etherType>>8, etherType&0xff)
	return append(b, payload...)
}

func (d *Detector) receiveLink(ctx context.Context, l *link, conn rawio.Conn) {
	via := linkVia(l.name)
	reply := func(message outgoing) { d.sendLink(l, message) }
	buffer := make([]byte, ethernetHeader+maxPacket+1)
	for ctx.Err() == nil {
		n, err := conn.Read(buffer)
		if err != nil {
			// The link is down (packet(7): ENETDOWN): the socket works again when it is up. Closed: ctx has ended.
			if !retry.Sleep(ctx, d.cfg.Interval/challengesPerInterval) {
				return
			}
			continue
		}
		if n < ethernetHeader {
			continue
		}
		d.receive(via, overLink, buffer[ethernetHeader:n], net.HardwareAddr(buffer[6:12]), reply)
	}
}

// watchLinks signals each link event of the kernel (rtnetlink(7), RTNLGRP_LINK). If that fails, it signals at intervals.
func (d *Detector) watchLinks(ctx context.Context, changes chan struct{}) {
	conn, err := netlink.Dial(unix.NETLINK_ROUTE, &netlink.Config{Groups: unix.RTMGRP_LINK})
	if err != nil {
		d.cfg.Log.Warn("changes of interfaces are seen late", "err", err)
		for retry.Sleep(ctx, reopen) {
			wakeup.Send(changes)
		}
		return
	}
	wakeup.Send(changes) // for a change before the subscription
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	for ctx.Err() == nil {
		if _, err := conn.Receive(); err != nil && ctx.Err() == nil && !retry.Sleep(ctx, reopen) {
			break
		}
		wakeup.Send(changes)
	}
	if stop() {
		_ = conn.Close()
	}
}
