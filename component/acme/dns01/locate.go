package dns01

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

const maxAliases = 8

// plainName matches the names that may be passed to a program or an API. The target of a CNAME can be any text.
var plainName = regexp.MustCompile(`^([a-z0-9_][a-z0-9_-]*\.)+$`)

// locate returns the places where the CA would find the TXT record of a name, the best one first. The records have no value yet.
//
// A CNAME at the name delegates the challenge, so the only place is its target. A CNAME that comes from a wildcard, such as
// "*.example.com CNAME home.dyndns.test", gives two places: the target, and the name itself, because a record there overrides the wildcard.
func (l lookup) locate(ctx context.Context, name string, aliasesLeft int) ([]Record, error) {
	target, err := l.aliasOf(ctx, name)
	switch {
	case err != nil:
		return nil, err
	case target == "":
		zone, err := l.zoneOf(ctx, name)
		return []Record{{Zone: zone, Name: name}}, err
	case aliasesLeft == 0:
		return nil, fmt.Errorf("%s is behind more than %d CNAME records", name, maxAliases)
	}
	var atTarget []Record
	if plainName.MatchString(target) {
		atTarget, err = l.locate(ctx, target, aliasesLeft-1)
	} else {
		err = errors.New("its CNAME has other characters than letters, digits, - and _")
	}
	own, isWildcard := l.belowWildcard(ctx, name, target)
	switch {
	case !isWildcard:
		return atTarget, err
	case err != nil:
		return []Record{own}, nil //nolint:nilerr // the wildcard's target is not needed
	case atTarget[0].Zone == own.Zone:
		// Prefer the target. While _acme-challenge.shop.example.com exists, *.example.com does not match shop.example.com (RFC 4592).
		return []Record{atTarget[0], own}, nil
	}
	// The other zone usually belongs to somebody else, such as a CDN or a dynamic DNS service.
	return []Record{own, atTarget[0]}, nil
}

// aliasOf returns the target of the name's CNAME record, or "" if there is none.
func (l lookup) aliasOf(ctx context.Context, name string) (string, error) {
	answer, err := l.ask(ctx, name, dns.TypeCNAME)
	if err != nil {
		return "", err
	}
	if aliases := ofType[*dns.CNAME](answer.Answer); len(aliases) > 0 {
		return strings.ToLower(aliases[0].Target), nil
	}
	return "", nil
}

// belowWildcard reports whether the name's CNAME comes from a wildcard, and if so returns the record at the name itself. A DNS response
// does not say that, but a wildcard gives the same target to a sibling of the name that nobody has created.
func (l lookup) belowWildcard(ctx context.Context, name, target string) (Record, bool) {
	_, parent, _ := strings.Cut(name, ".")
	if ofSibling, err := l.aliasOf(ctx, "_headgate-probe."+parent); err != nil || ofSibling != target {
		return Record{}, false
	}
	zone, err := l.zoneOf(ctx, parent)
	return Record{Zone: zone, Name: name}, err == nil
}

func (l lookup) zoneOf(ctx context.Context, name string) (string, error) {
	for _, start := range dns.Split(name) {
		answer, err := l.ask(ctx, name[start:], dns.TypeSOA)
		if err != nil {
			return "", err
		}
		isApex := func(s *dns.SOA) bool { return strings.EqualFold(s.Hdr.Name, name[start:]) }
		if slices.ContainsFunc(ofType[*dns.SOA](answer.Answer), isApex) {
			return name[start:], nil
		}
	}
	return "", fmt.Errorf("%s is in no zone", name)
}
