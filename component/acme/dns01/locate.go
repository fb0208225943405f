package dns01

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"headgate/internal/lazyregexp"
)

const maxCNAMEChainLength = 8

// plainName matches the DNS names that are safe to pass to a program or an API. Names must be checked, because the target of a CNAME can be
// any text.
var plainName = lazyregexp.New(`^([a-z0-9_][a-z0-9_-]*\.)+$`)

// locate finds where the TXT record of a DNS-01 challenge can be written so that the CA sees it at name. It returns the possible locations
// as records without a value, best first. name is fully qualified, such as "_acme-challenge.shop.example.com.".
//
// A CNAME at the name delegates the challenge, so the only location is its target. A CNAME that comes from a wildcard, such as
// "*.example.com CNAME home.dyndns.test", gives two locations: the target, and the name itself, where a record overrides the wildcard.
func (l lookup) locate(ctx context.Context, name string, aliasesLeft int) ([]Record, error) {
	target, err := l.aliasOf(ctx, name)
	switch {
	case err != nil:
		return nil, err
	case target == "":
		zone, err := l.zoneOf(ctx, name)
		return []Record{{Zone: zone, Name: name}}, err
	case aliasesLeft == 0:
		return nil, fmt.Errorf("%s leads to a chain of more than %d CNAME records", name, maxCNAMEChainLength)
	}
	// Keep any error for the switch below: with a wildcard CNAME, the name itself is still a usable location.
	var atTarget []Record
	if plainName.MatchString(target) {
		atTarget, err = l.locate(ctx, target, aliasesLeft-1)
	} else {
		err = errors.New("its CNAME contains characters other than letters, digits, - and _")
	}
	atName, isWildcard := l.locationUnderWildcard(ctx, name, target)
	switch {
	case !isWildcard:
		return atTarget, err
	case err != nil:
		return []Record{atName}, nil //nolint:nilerr // the wildcard's target is not needed
	case atTarget[0].Zone == atName.Zone:
		// Both locations are in one zone, so prefer the target. The other location has a drawback: a record at _acme-challenge.shop.example.com
		// makes the name shop.example.com exist, and a wildcard matches only names that do not exist (RFC 4592). The site would therefore be
		// unreachable during the order.
		return []Record{atTarget[0], atName}, nil
	}
	// The target is in another zone, which usually belongs to somebody else, such as a CDN or a dynamic DNS service. So prefer the name
	// itself.
	return []Record{atName, atTarget[0]}, nil
}

func (l lookup) aliasOf(ctx context.Context, name string) (string, error) {
	response, err := l.query(ctx, name, dns.TypeCNAME)
	if err != nil {
		return "", err
	}
	if aliases := ofType[*dns.CNAME](response.Answer); len(aliases) > 0 {
		return strings.ToLower(aliases[0].Target), nil
	}
	return "", nil
}

// A DNS response does not reveal a wildcard. So query a made-up sibling name: if the sibling has the same target, a wildcard must cover
// both.
func (l lookup) locationUnderWildcard(ctx context.Context, name, target string) (Record, bool) {
	_, parent, _ := strings.Cut(name, ".")
	if siblingTarget, err := l.aliasOf(ctx, "_headgate-probe."+parent); err != nil || siblingTarget != target {
		return Record{}, false
	}
	zone, err := l.zoneOf(ctx, parent)
	return Record{Zone: zone, Name: name}, err == nil
}

func (l lookup) zoneOf(ctx context.Context, name string) (string, error) {
	for _, start := range dns.Split(name) {
		response, err := l.query(ctx, name[start:], dns.TypeSOA)
		if err != nil {
			return "", err
		}
		isApex := func(s *dns.SOA) bool { return strings.EqualFold(s.Hdr.Name, name[start:]) }
		if slices.ContainsFunc(ofType[*dns.SOA](response.Answer), isApex) {
			return name[start:], nil
		}
	}
	return "", fmt.Errorf("no DNS zone was found for %s", name)
}
