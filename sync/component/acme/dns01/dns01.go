// Package dns01 solves ACME's DNS-01 challenge (RFC 8555 section 8.4) for package acme. It publishes a TXT record, following a CNAME if
// the record is delegated, and waits until all authoritative servers have it.
package dns01

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/mholt/acmez/v3/acme"
	"github.com/miekg/dns"
)

const (
	maxAliases   = 8
	queryTimeout = 3 * time.Second
	// propagation bounds the wait for the authoritative servers.
	propagation = 3 * time.Minute
	longestPoll = 5 * time.Second
	ttl         = 60
)

// ErrProvider marks the errors of a Provider.
var ErrProvider = errors.New("the TXT record cannot be added")

// Record is a TXT record. Its names end in a dot.
type Record struct{ Zone, Name, Value string }

// Provider changes a zone. Other values of the name stay as they are.
type Provider interface {
	Add(context.Context, Record) error
	Remove(context.Context, Record) error
}

// Resolver asks recursive servers. Without any, it asks those of /etc/resolv.conf.
type Resolver []netip.AddrPort

// ask returns the first answer that is a result, also a negative one.
func (r Resolver) ask(ctx context.Context, name string, kind uint16) (*dns.Msg, error) {
	if len(r) == 0 {
		conf, err := dns.ClientConfigFromFile("/etc/resolv.conf")
		if err != nil {
			return nil, fmt.Errorf("find the name servers (write dns.servers): %w", err)
		}
		for _, server := range conf.Servers {
			if address, err := netip.ParseAddr(server); err == nil {
				r = append(r, netip.AddrPortFrom(address, 53))
			}
		}
	}
	err := errors.New("there is no name server; write dns.servers")
	for _, server := range r {
		var answer *dns.Msg
		if answer, err = exchange(ctx, new(dns.Msg).SetQuestion(name, kind), server); err == nil {
			return answer, nil
		}
	}
	return nil, fmt.Errorf("look up %s: %w", name, err)
}

func exchange(ctx context.Context, question *dns.Msg, server netip.AddrPort) (*dns.Msg, error) {
	client := dns.Client{Timeout: queryTimeout}
	answer, _, err := client.ExchangeContext(ctx, question, server.String())
	if err == nil && answer.Truncated {
		client.Net = "tcp"
		answer, _, err = client.ExchangeContext(ctx, question, server.String())
	}
	if _, failed := errors.AsType[*net.OpError](err); failed {
		return nil, fmt.Errorf("%s does not answer", server) // without the local port, which changes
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

// Addresses returns those of both families.
func (r Resolver) Addresses(ctx context.Context, name string) (found []netip.Addr, err error) {
	for _, kind := range []uint16{dns.TypeA, dns.TypeAAAA} {
		answer, err := r.ask(ctx, dns.Fqdn(name), kind)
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

// locate follows the aliases of a name, and finds the zone at their end.
func (r Resolver) locate(ctx context.Context, name string) (Record, error) {
	for range maxAliases {
		answer, err := r.ask(ctx, name, dns.TypeCNAME)
		if err != nil {
			return Record{}, err
		}
		aliases := ofType[*dns.CNAME](answer.Answer)
		if len(aliases) == 0 {
			zone, err := r.zoneOf(ctx, name)
			return Record{Zone: zone, Name: name}, err
		}
		// The name goes to a hook or an API.
		if name = strings.ToLower(aliases[0].Target); !plainName.MatchString(name) {
			return Record{}, errors.New("its CNAME has other characters than letters, digits, - and _")
		}
	}
	return Record{}, fmt.Errorf("%s is behind more than %d CNAME records", name, maxAliases)
}

var plainName = regexp.MustCompile(`^([a-z0-9_][a-z0-9_-]*\.)+$`)

func (r Resolver) zoneOf(ctx context.Context, name string) (string, error) {
	for _, start := range dns.Split(name) {
		answer, err := r.ask(ctx, name[start:], dns.TypeSOA)
		if err != nil {
			return "", err
		}
		if slices.ContainsFunc(ofType[*dns.SOA](answer.Answer), func(s *dns.SOA) bool { return strings.EqualFold(s.Hdr.Name, name[start:]) }) {
			return name[start:], nil
		}
	}
	return "", fmt.Errorf("%s is in no zone", name)
}

// missing returns an error that names a server of the zone which lacks the record.
func (r Resolver) missing(ctx context.Context, record Record) error {
	answer, err := r.ask(ctx, record.Zone, dns.TypeNS)
	if err != nil {
		return err
	}
	servers := ofType[*dns.NS](answer.Answer)
	if len(servers) == 0 {
		return fmt.Errorf("the zone %s has no name servers", record.Zone)
	}
	slices.SortFunc(servers, func(a, b *dns.NS) int { return strings.Compare(a.Ns, b.Ns) })
	for _, server := range servers {
		addresses, err := r.Addresses(ctx, server.Ns)
		if err != nil {
			return err
		}
		// One address is enough: this host may lack a family.
		if !slices.ContainsFunc(addresses, func(a netip.Addr) bool { return has(ctx, a, record) }) {
			return fmt.Errorf("the name server %s does not have the record %s", server.Ns, record.Name)
		}
	}
	return nil
}

func has(ctx context.Context, server netip.Addr, record Record) bool {
	question := new(dns.Msg).SetQuestion(record.Name, dns.TypeTXT)
	question.RecursionDesired = false
	answer, err := exchange(ctx, question, netip.AddrPortFrom(server, 53))
	return err == nil && slices.ContainsFunc(ofType[*dns.TXT](answer.Answer), func(t *dns.TXT) bool { return strings.Join(t.Txt, "") == record.Value })
}

// Solver implements acmez.Solver and acmez.Waiter for one order of one name.
type Solver struct {
	Resolver Resolver
	Provider Provider

	added Record
}

func (s *Solver) Present(ctx context.Context, c acme.Challenge) error {
	record, err := s.Resolver.locate(ctx, dns.Fqdn(c.DNS01TXTRecordName()))
	if err != nil {
		return err
	}
	record.Value = c.DNS01KeyAuthorization()
	s.added = record // an error does not prove that nothing was added
	if err := s.Provider.Add(ctx, record); err != nil {
		return fmt.Errorf("%w: %s in the zone %s: %w", ErrProvider, record.Name, record.Zone, err)
	}
	return nil
}

func (s *Solver) Wait(ctx context.Context, _ acme.Challenge) error {
	deadline := time.Now().Add(propagation)
	for pause := longestPoll / 32; ; pause = min(2*pause, longestPoll) {
		err := s.Resolver.missing(ctx, s.added)
		if err == nil || time.Now().After(deadline) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(pause):
		}
	}
}

// CleanUp also works after ctx has ended.
func (s *Solver) CleanUp(ctx context.Context, _ acme.Challenge) error {
	record := s.added
	if s.added = (Record{}); record.Name == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	return s.Provider.Remove(ctx, record)
}
