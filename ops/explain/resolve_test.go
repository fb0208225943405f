package explain

import (
	"net/netip"
	"testing"
)

// Without an IP address, the explanation of tcp://db.test:5432 is only a guess. If DNS resolves the name to 192.0.2.2, the service
// "db" on that address must replace the guess. If the name resolves to 192.0.2.1, where nothing listens, the guess must stay. The IPv6
// address that DNS returns first must be skipped, because the client uses IPv4.
func TestANameChoosesTheService(t *testing.T) {
	answers := map[string]Explanation{"": {Listener: "a guess", Unresolved: "db.test"}, "192.0.2.1": {Reason: NoListener}, "192.0.2.2": {Listener: "db"}}
	ask := func(q Question) (Explanation, error) { return answers[q.Address], nil }
	for want, address := range map[string]string{"db": "::ffff:192.0.2.2", "a guess": "192.0.2.1"} {
		e, err := Resolving(Question{URL: "tcp://db.test:5432", Client: "10.0.0.1"}, ask, func(string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr(address)}, nil
		})
		if err != nil || e.Listener != want || len(e.Hints) != 1 {
			t.Errorf("%s: got %+v and %v, want %s", address, e, err, want)
		}
	}
}
