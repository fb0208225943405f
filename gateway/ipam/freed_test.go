package ipam

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

type fakeCluster struct {
	t       *testing.T
	leases  []Lease
	history History
}

// applyAndExpect makes the listed Services the only Services in the cluster, oldest first, and checks their addresses.
// For example, "db=20 www=21" expects db at 192.0.2.20 and www at 192.0.2.21. "" deletes all Services.
// "db=200@public" also asks for that pool.
func (c *fakeCluster) applyAndExpect(want string) {
	c.t.Helper()
	pool := Pool{Name: "lan", Ranges: []Range{{First: netip.MustParseAddr("192.0.2.20"), Last: netip.MustParseAddr("192.0.2.24")}}}
	pool.Priority = 1
	public := Pool{Name: "public", Ranges: []Range{{First: netip.MustParseAddr("192.0.2.200"), Last: netip.MustParseAddr("192.0.2.203")}}}
	// With WaitsForStatus, an address is served only once it is in the Service's status. So the first allocation assigns the address, and the
	// second finds it in the status and serves it.
	for range 2 {
		in := Input{Config: Config{Pools: []Pool{pool, public}, WaitsForStatus: true}, Previous: c.leases}
		for field := range strings.FieldsSeq(want) {
			name, _, _ := strings.Cut(field, "=")
			service := &claim.Claim{
				Kind: "Service", Meta: &snapshot.Meta{Namespace: "shop", Name: name},
				Addresses: &claim.Addresses{Families: []snapshot.Family{snapshot.IPv4}},
			}
			_, service.Addresses.Pool, _ = strings.Cut(field, "@")
			// Imitate the status writer: copy the addresses from the last allocation into the Service's status.
			if at := slices.IndexFunc(c.leases, func(l Lease) bool { return l.Owner == service.Key() }); at >= 0 {
				service.Addresses.Status.Addresses = IPsOf(c.leases[at].Assigned)
			}
			in.Claims = append(in.Claims, service)
		}
		c.history = c.history.Record(in.Previous, in.Claims)
		in.History = c.history
		c.leases, _ = Allocate(in)
	}
	var got []string
	for _, lease := range c.leases {
		lastOctet := lease.Served[0].Address.As4()[3]
		got = append(got, fmt.Sprintf("%s=%d", lease.Owner.Name, lastOctet))
	}
	if strings.Join(got, " ") != strings.ReplaceAll(want, "@public", "") {
		c.t.Fatalf("got %v, want %s", got, want)
	}
}

func TestRecreatedServicesGetTheirAddressesBack(t *testing.T) {
	cluster := &fakeCluster{t: t}
	cluster.applyAndExpect("www=20 mail=21 dns=22 db=23")
	cluster.applyAndExpect("")
	// Another edge host gets the history only in its text form. It must skip the invalid line, and make the same choices.
	newHost := &fakeCluster{t: t, history: ParseHistory("not a record\n" + cluster.history.Text())}
	for _, host := range []*fakeCluster{cluster, newHost} {
		host.applyAndExpect("db=23")
		host.applyAndExpect("db=23 dns=22 mail=21 www=20")
	}
}

func TestTheHistoryDoesNotChooseThePool(t *testing.T) {
	for want, others := range map[string]string{"admin=21": "a=20", "admin=20": "a=20 b=21 c=22 d=23 e=24"} {
		cluster := &fakeCluster{t: t}
		cluster.applyAndExpect(others + " admin=200@public")
		cluster.applyAndExpect(others + " admin=200")
		cluster.applyAndExpect("")
		text := cluster.history.Text()
		for _, history := range []History{cluster.history, ParseHistory(text)} {
			(&fakeCluster{t: t, history: history}).applyAndExpect(want)
			(&fakeCluster{t: t, history: history}).applyAndExpect("other=201@public admin=200@public")
		}
	}
	(&fakeCluster{t: t, history: ParseHistory("1 192.0.2.200 Service shop admin")}).applyAndExpect("admin=20")
}

func TestServicesThatOverflowedGetTheirAddressesBack(t *testing.T) {
	cluster := &fakeCluster{t: t}
	cluster.applyAndExpect("a=20 b=21 c=22 d=23 e=24 f=200 requested=201")
	cluster.applyAndExpect("requested=201")
	cluster.applyAndExpect("")
	cluster.history = ParseHistory(cluster.history.Text())
	cluster.applyAndExpect("requested=201")
	cluster.applyAndExpect("requested=201 e=24 f=200")
	cluster.applyAndExpect("requested=201 e=24 f=200 d=23 c=22 b=21 a=20")
}

func TestAFreedAddressIsReusedLast(t *testing.T) {
	cluster := &fakeCluster{t: t}
	cluster.applyAndExpect("a=20 b=21 c=22 d=23")
	cluster.applyAndExpect("a=20 b=21 d=23")
	cluster.applyAndExpect("b=21 d=23")
	cluster.applyAndExpect("d=23 new=24")          // An address that has never been used comes first.
	cluster.applyAndExpect("d=23 new=24 newer=22") // Next is the address that was released longest ago.
	// "newest" is older than the recreated "a". Even so, it must leave the address 20 to "a", the former owner.
	cluster.applyAndExpect("d=23 new=24 newer=22 newest=21 a=20")
	// The recreated "c" cannot get its former address 22, which is in use.
	cluster.applyAndExpect("d=23 newer=22 c=20")
}

func TestTheHistoryIsBounded(t *testing.T) {
	var records History
	for i := range uint32(2 * maxFreed) {
		owner := claim.Key{Kind: "Service", Namespace: "preview", Name: fmt.Sprint("web-", i)}
		records = append(records, Freed{Owner: owner, Address: netip.MustParseAddr("192.0.2.20"), Serial: i + 1})
	}
	history := History(nil).Merge(records)
	text := history.Text()
	if len(history) != maxFreed || len(text) > maxFreedBytes {
		t.Errorf("%d records and %d bytes, want %d records and at most %d bytes", len(history), len(text), maxFreed, maxFreedBytes)
	}
	if first := ParseHistory(text)[0]; first != records[len(records)-1] {
		t.Errorf("the history begins with %v, want the newest record", first)
	}
}
