package model

import (
	"cmp"
	"slices"
	"strings"
)

// HostKey identifies a host. Listener is "" for a host of Ingresses, which all configured listeners serve.
type HostKey struct {
	Name     HostName
	Listener ListenerID
}

// Key identifies the host.
func (h *Host) Key() HostKey { return HostKey{h.Name, h.Listener} }

// On gives the key of the host of that name on a listener.
func (h HostName) On(listener ListenerID) HostKey { return HostKey{h, listener} }

// BeforeListeners is where a search for the hosts of that name on all listeners begins.
func (h HostName) BeforeListeners() HostKey { return HostKey{h, "\x00"} }

// Text is how the proxy and the stored state name the host: "name" or "name/listener". No request can ask for the latter, because nginx
// refuses a Host with a slash.
func (k HostKey) Text() string {
	if k.Listener == "" {
		return string(k.Name)
	}
	return string(k.Name) + "/" + string(k.Listener)
}

// ParseHostKey undoes Text.
func ParseHostKey(text string) HostKey {
	name, listener, _ := strings.Cut(text, "/")
	return HostKey{HostName(name), ListenerID(listener)}
}

// String gives the key for people.
func (k HostKey) String() string {
	if k.Listener == "" {
		return k.Name.String()
	}
	return k.Name.String() + " on " + string(k.Listener)
}

// Compare orders keys like their texts, so that a sorted model gives a sorted state.
func (k HostKey) Compare(o HostKey) int {
	if k.Name == o.Name {
		return cmp.Compare(k.Listener, o.Listener)
	}
	n := min(len(k.Name), len(o.Name))
	if order := strings.Compare(string(k.Name[:n]), string(o.Name[:n])); order != 0 {
		return order
	}
	return strings.Compare(k.Text(), o.Text())
}

// FindHost returns the index at which a sorted list has the host, or would have it.
func FindHost(hosts []*Host, key HostKey) (at int, found bool) {
	return slices.BinarySearchFunc(hosts, key, func(h *Host, k HostKey) int { return h.Key().Compare(k) })
}
