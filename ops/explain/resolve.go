package explain

import (
	"fmt"
	"net/netip"
)

// WithDNSLookup explains the request q by calling explain, and improves the result with DNS if it is only a guess.
//
// The result is a guess for a URL such as tcp://db.example:5432, because TCP and UDP services on the same port differ only in their IP
// address. The result then has the hostname in Unresolved. WithDNSLookup resolves that name, and calls explain again for each address (at
// most maxListed), until it finds a service. If it finds none, it returns the guess, because the name may point to a router in front of
// this host.
func WithDNSLookup(
	q Query, explain func(Query) (Explanation, error), lookup func(name string) ([]netip.Addr, error),
) (Explanation, error) {
	guess, err := explain(q)
	if err != nil || guess.Unresolved == "" {
		return guess, err
	}
	addresses, lookupErr := lookup(guess.Unresolved)
	for i := range addresses[:min(len(addresses), maxListed)] {
		addresses[i] = addresses[i].Unmap()
		q.Address = addresses[i].String()
		if q.Check() != nil { // The query is invalid if this address and the client IP are of different IP families.
			continue
		}
		if explanation, err := explain(q); err != nil || explanation.Reason != NoListener {
			explanation.Hints = append(explanation.Hints,
				fmt.Sprintf("%s resolves to %s; --address chooses another address", guess.Unresolved, q.Address))
			return explanation, err
		}
	}
	hint := fmt.Sprintf("%s resolves to %v, where no service has this port", guess.Unresolved, addresses)
	if lookupErr != nil {
		hint = lookupErr.Error()
	}
	guess.Hints = append(guess.Hints, hint)
	return guess, nil
}
