package dsr

import (
	"context"
	"errors"
	"net/netip"

	"headgate/vip/pathprobe"
)

// Silence alone proves nothing: a NetworkPolicy may admit the clients, but not the edge host. So each probe has a control that differs
// from it only in the thing under test. A check fails only if the probe fails and its control passes.

// Prober sends the probes. pathprobe.Prober is the real one, and documents the methods.
type Prober interface {
	Answers(ctx context.Context, path pathprobe.Path) (bool, error)
	Delivers(ctx context.Context, path pathprobe.Path, source netip.Addr) (bool, error)
	Connects(ctx context.Context, source netip.Addr, peer netip.AddrPort) bool
}

// outcome is the result of running a check once.
type outcome int

const (
	inconclusive outcome = iota
	passed
	failed
)

// run returns inconclusive together with any error.
func (j job) run(ctx context.Context, prober Prober) (outcome, error) {
	if j.network.Down || !j.network.Source.IsValid() {
		return inconclusive, nil
	}
	if j.port.IsValid() {
		return j.checkPort(ctx, prober)
	}
	verdict := inconclusive
	var errs []error
	for _, to := range []netip.AddrPort{j.servicePort, j.healthPort} {
		if !to.IsValid() {
			continue
		}
		result, err := j.checkSources(ctx, prober, j.pathTo(to))
		if result == passed {
			return passed, nil
		}
		if result == failed {
			verdict = failed
		}
		errs = append(errs, err)
	}
	if verdict == failed {
		return failed, nil
	}
	return inconclusive, errors.Join(errs...)
}

// checkPort asks the node for the service address. The control connects to the node's pod from the same source address.
func (j job) checkPort(ctx context.Context, prober Prober) (outcome, error) {
	path := j.pathTo(j.port)
	answered, err := prober.Answers(ctx, path)
	switch {
	case err != nil:
		return inconclusive, err
	case answered:
		return passed, nil
	case j.control.IsValid() && prober.Connects(ctx, path.Source, j.control):
		return failed, nil
	}
	return inconclusive, nil
}

// checkSources sends a packet with a source address that is not this host's. The control is the same packet from the host's own address.
func (j job) checkSources(ctx context.Context, prober Prober, path pathprobe.Path) (outcome, error) {
	delivered, err := prober.Delivers(ctx, path, remoteSource(j.node))
	if delivered {
		return passed, nil
	}
	if err != nil {
		return inconclusive, err
	}
	if delivered, err = prober.Delivers(ctx, path, path.Source); err != nil || !delivered {
		return inconclusive, err
	}
	// A node without a default route drops remote sources by its reverse path filter, and still serves the clients in its own network.
	neighbor, found := j.neighborSource(path)
	if !found {
		return inconclusive, nil
	}
	if delivered, err = prober.Delivers(ctx, path, neighbor); delivered {
		return passed, nil
	}
	if err != nil {
		return inconclusive, err
	}
	return failed, nil
}

// remoteSource stands for a client in another network. Nobody has these addresses: the first is the dummy address for ICMP errors
// (RFC 7600), and the second is reserved for benchmarks (RFC 5180).
func remoteSource(like netip.Addr) netip.Addr {
	if like.Is4() {
		return netip.MustParseAddr("192.0.0.8")
	}
	return netip.MustParseAddr("2001:2::8")
}

// neighborSource stands for a client in the node's network. The address may belong to somebody, but nothing is ever sent to it.
func (j job) neighborSource(path pathprobe.Path) (netip.Addr, bool) {
	prefix := j.network.Prefix.Masked()
	for _, a := range []netip.Addr{j.node.Next(), j.node.Prev(), j.node.Next().Next(), j.node.Prev().Prev()} {
		// The first and the last address of an IPv4 network are no valid sources.
		usable := prefix.Contains(a.Prev()) && prefix.Contains(a.Next())
		if usable && a != path.Source && a != path.To.Addr() {
			return a, true
		}
	}
	return netip.Addr{}, false
}
