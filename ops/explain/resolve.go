package explain

import (
	"fmt"
	"net/netip"
)

// Resolving asks a question. If the answer is a guess, because only an address tells TCP and UDP services apart, it looks the name up
// and asks again. The guess stands if that leads to no service: the name may be that of a router in front.
func Resolving(q Question, ask func(Question) (Explanation, error), lookup func(name string) ([]netip.Addr, error)) (Explanation, error) {
	guess, err := ask(q)
	if err != nil || guess.Unresolved == "" {
		return guess, err
	}
	addresses, lookupErr := lookup(guess.Unresolved)
	for i := range addresses[:min(len(addresses), mostListed)] {
		addresses[i] = addresses[i].Unmap()
		if q.Address = addresses[i].String(); q.Check() != nil { // the client is of the other family
			continue
		}
		if e, err := ask(q); err != nil || e.Reason != NoListener {
			e.Hints = append(e.Hints, fmt.Sprintf("%s resolves to %s; --address chooses another address", guess.Unresolved, q.Address))
			return e, err
		}
	}
	hint := fmt.Sprintf("%s resolves to %v, where no service has this port", guess.Unresolved, addresses)
	if lookupErr != nil {
		hint = lookupErr.Error()
	}
	guess.Hints = append(guess.Hints, hint)
	return guess, nil
}
