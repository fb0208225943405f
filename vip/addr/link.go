package addr

import (
	"errors"
	"fmt"
	"net"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// ErrNoLink means that this host has no interface with the given name.
var ErrNoLink = errors.New("no such interface")

// Link is the state of an interface.
type Link struct {
	Name         string
	Index        int  // changes when the interface is recreated
	Up           bool // the interface is administratively up and has a carrier
	HardwareAddr net.HardwareAddr
	MTU          int // bytes
}

// Link returns an error that wraps [ErrNoLink] if there is no such interface.
func (s *Set) Link(name string) (Link, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lookUpAndWatchLink(name)
}

// The caller holds s.mu.
func (s *Set) lookUpAndWatchLink(name string) (Link, error) {
	found, err := s.kernel.LinkByName(name)
	if _, ok := errors.AsType[netlink.LinkNotFoundError](err); ok {
		s.links[name] = Link{Name: name}
		return Link{}, fmt.Errorf("interface %s: %w", name, ErrNoLink)
	}
	if err != nil {
		return Link{}, fmt.Errorf("interface %s: %w", name, err)
	}
	l := linkOf(found.Attrs())
	s.links[name] = l
	return l, nil
}

func linkOf(a *netlink.LinkAttrs) Link {
	// IFF_RUNNING is the operational state of RFC 2863. It reflects the carrier and, if one is used, the 802.1X supplicant.
	const up = unix.IFF_UP | unix.IFF_RUNNING
	return Link{Name: a.Name, Index: a.Index, Up: a.RawFlags&up == up, HardwareAddr: a.HardwareAddr, MTU: a.MTU}
}
