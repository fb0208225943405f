package conntrack

import (
	"errors"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/test/kit/netns"
)

func openTable(t *testing.T, host *netns.Namespace) (table *Table) {
	t.Helper()
	if err := host.Do(func() (err error) { table, err = Open(); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(table.Close)
	return table
}

func TestDeleteFuncSparesAnEntryThatChangedAfterTheListing(t *testing.T) {
	netns.Require(t)
	address := netip.MustParseAddrPort
	removedPod := address("192.0.2.2:8080")
	listed := Flow{
		Key:     Key{Protocol: unix.IPPROTO_TCP, Client: address("192.0.2.1:5000"), Service: address("192.0.2.100:80")},
		Backend: removedPod, Source: address("192.0.2.100:5000"), TimeoutSeconds: 3600,
	}
	successor := listed
	successor.Backend = address("192.0.2.3:8080")
	for _, c := range []struct {
		name    string
		change  func(*Table) error
		remains bool
	}{
		{"unchanged", func(*Table) error { return nil }, false},
		{"expired", func(other *Table) error { return other.Delete(listed.Key) }, false},
		{"client port reused", func(other *Table) error { return errors.Join(other.Delete(listed.Key), other.Add(successor)) }, true},
		{"mark gone", func(other *Table) error {
			return other.request(msgNew, noFlags, listed.Key, nil, encodeUint32(ctaMark, 0))
		}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			host := netns.New(t)
			table, other := openTable(t, host), openTable(t, host)
			if err := table.Add(listed); err != nil {
				t.Fatal(err)
			}
			var changed bool
			var changeErr error
			err := table.DeleteFunc(Mark, func(f Flow) bool {
				if !changed {
					changed, changeErr = true, c.change(other)
				}
				return f.Backend == removedPod
			})
			if err := errors.Join(err, changeErr); err != nil {
				t.Fatal(err)
			}
			if _, found := table.Find(listed.Key); found != c.remains {
				t.Errorf("the entry exists: %t, want %t", found, c.remains)
			}
		})
	}
}

func TestRecordCloseSparesTheNextConnectionFromThatPort(t *testing.T) {
	netns.Require(t)
	address := netip.MustParseAddrPort
	closed := Flow{
		Key:     Key{Protocol: unix.IPPROTO_TCP, Client: address("192.0.2.1:5000"), Service: address("192.0.2.100:80")},
		Backend: address("192.0.2.2:8080"), Source: address("192.0.2.100:40000"), TimeoutSeconds: 3600,
	}
	next := closed
	next.Source = address("192.0.2.100:40001")
	table := openTable(t, netns.New(t))
	wantState := func(want uint8, err error) {
		t.Helper()
		if got, _ := table.Find(closed.Key); err != nil || got.State != want {
			t.Errorf("the entry has the state %d (%v), want %d", got.State, err, want)
		}
	}
	wantState(TimeWait, errors.Join(table.Add(closed), table.RecordClose(closed)))
	wantState(Established, errors.Join(table.Delete(closed.Key), table.Add(next), table.RecordClose(closed)))
}
