package dns01

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/miekg/dns"
)

const queryTimeout = 3 * time.Second

// Resolver is a list of recursive DNS servers. If it is empty, the servers in /etc/resolv.conf are used.
type Resolver []netip.AddrPort

// lookup sends DNS queries. Tests replace exchange with name servers of their own.
type lookup struct {
	resolver Resolver
	exchange func(ctx context.Context, question *dns.Msg, server netip.AddrPort) (*dns.Msg, error)
}

// query tries the resolver's servers in turn, and returns the first usable response. NXDOMAIN counts as usable.
func (l lookup) ask(ctx context.Context, name string, kind uint16) (*dns.Msg, error) {
	r := l.resolver
	if len(r) == 0 {
		conf, err := dns.ClientConfigFromFile("/etc/resolv.conf")
		if err != nil {
			return nil, fmt.Errorf("find the name servers (write acme.dns.resolvers): %w", err)
		}
		for _, server := range conf.Servers {
			if address, err := netip.ParseAddr(server); err == nil {
				r = append(r, netip.AddrPortFrom(address, 53))
			}
		}
	}
	err := errors.New("there is no name server; write acme.dns.resolvers")
	for _, server := range r {
		var answer *dns.Msg
		if answer, err = l.exchange(ctx, new(dns.Msg).SetQuestion(name, kind), server); err == nil {
			return answer, nil
		}
	}
	return nil, fmt.Errorf("look up %s: %w", name, err)
}

// exchange sends one query over UDP, and repeats it over TCP if the response is truncated.
func exchange(ctx context.Context, question *dns.Msg, server netip.AddrPort) (*dns.Msg, error) {
	client := dns.Client{Timeout: queryTimeout}
	answer, _, err := client.ExchangeContext(ctx, question, server.String())
	if err == nil && answer.Truncated {
		client.Net = "tcp"
		answer, _, err = client.ExchangeContext(ctx, question, server.String())
	}
	if _, failed := errors.AsType[*net.OpError](err); failed {
		return nil, fmt.Errorf("%s does not answer", server) // the original error has the local port, so it would differ each time
	} else if err == nil && answer.Rcode != dns.RcodeSuccess && answer.Rcode != dns.RcodeNameError {
		return nil, fmt.Errorf("%s answers %s", server, dns.RcodeToString[answer.Rcode])
	}
	return answer, err
}

func ofType[T dns.RR](records []dns.RR) (found []T) {
	for _, record := range records {
		if typed, is := record.(T); is {
			found = append(found, typed)
		}
	}
	return found
}

// Addresses returns the sorted IPv4 and IPv6 addresses of a name.
func (r Resolver) Addresses(ctx context.Context, name string) ([]netip.Addr, error) {
	return lookup{resolver: r, exchange: exchange}.addresses(ctx, name)
}

func (l lookup) addresses(ctx context.Context, name string) (found []netip.Addr, err error) {
	for _, kind := range []uint16{dns.TypeA, dns.TypeAAAA} {
		answer, err := l.ask(ctx, dns.Fqdn(name), kind)
		if err != nil {
			return nil, err
		}
		for _, record := range answer.Answer {
			if record.Header().Rrtype != kind {
				continue
			}
			if address, err := netip.ParseAddr(dns.Field(record, 1)); err == nil {
				found = append(found, address)
			}
		}
	}
	slices.SortFunc(found, netip.Addr.Compare)
	return found, nil
}
