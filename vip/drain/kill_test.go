package drain_test

import (
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
	"go.uber.org/goleak"

	"headgate/test/kit/netns"
	"headgate/test/kit/seed"
	"headgate/vip/drain"
)

// This file checks that a crash cannot leave draining state in the kernel forever.

// childStateEnv is the environment variable that makes the test binary run as the child process which gets killed. Its value is the
// path of the state file.
const childStateEnv = "HEADGATE_TEST_FLOWS_STATE"

func TestMain(m *testing.M) {
	if state := os.Getenv(childStateEnv); state != "" {
		fmt.Println(runChild(state)) // it only returns with an error
		os.Exit(1)
	}
	goleak.VerifyTestMain(m)
}

// childDrainTime is the lifetime of everything that the child adds to the kernel.
const childDrainTime = 1500 * time.Millisecond

// runChild calls all methods that change the kernel's draining state in an endless loop, until the process is killed.
func runChild(stateFile string) error {
	drainer, err := drain.New(drain.Config{StateFile: stateFile, Interfaces: []string{iface}, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	fmt.Println(netns.ChildRuns)
	for {
		for _, n := range networks() {
			// The steps act on both VIPs or on only one of them, to produce many different intermediate states.
			bothVIPs := []netip.Addr{n.vip, n.vip.Next()}
			firstVIP := []netip.Addr{n.vip}
			secondVIP := []netip.Addr{n.vip.Next()}
			deadline := func() time.Time { return time.Now().Add(childDrainTime) }
			for _, step := range []func() error{
				drainer.Sweep,
				func() error { return drainer.Forward(bothVIPs, n.oldOwner.Addr(), deadline()) },
				func() error { return drainer.Keep(bothVIPs, deadline()) },
				func() error { return drainer.Forward(secondVIP, n.oldOwner.Addr(), deadline()) },
				func() error { return drainer.Expire(firstVIP) },
				func() error { return drainer.Keep(firstVIP, deadline()) },
				drainer.Clear,
				func() error { return drainer.Forward(firstVIP, n.oldOwner.Addr(), deadline()) },
			} {
				if err := step(); err != nil {
					return err
				}
			}
		}
	}
}

// No matter when the process is killed, it may leave behind only addresses and nftables elements that expire by themselves. The next
// process must then remove the empty tables.
func TestKilledAtAnyMoment(t *testing.T) {
	v4, v6 := networks()["IPv4"], networks()["IPv6"]
	lan := netns.NewLAN(t)
	e := newEdge(t, lan, "edge", v4.newOwner, v4)
	e.AddAddress(t, iface, v6.newOwner)
	const rounds = 25
	random := seed.Rand(t)
	leftovers := 0
	for range rounds {
		childLifetime := time.Duration(5+random.IntN(60)) * time.Millisecond
		e.KillAfter(t, childStateEnv, e.stateFile, childLifetime)
		leftovers += e.checkLeftovers(t)
	}
	if leftovers == 0 {
		t.Error("no round left anything: the child did nothing")
	}
	netns.Eventually(t, longTimeout, "all has expired", func() bool {
		return len(e.Addresses(t, "lo")) == 2 && len(e.forwardingElements(t)) == 0 // only 127.0.0.1 and ::1 remain
	})
	e.drainer = e.newDrainer()
	e.mustDo(e.drainer.Sweep)
	if e.tableCount() != 0 {
		t.Errorf("%d tables are left after the sweep", e.tableCount())
	}
}

// checkLeftovers checks that all forwarding entries and loopback addresses expire soon, and that each address is in the state file. It
// returns how many entries and addresses there are.
func (e *edge) checkLeftovers(t *testing.T) int {
	t.Helper()
	elements := e.forwardingElements(t)
	for _, element := range elements {
		if element.Expires <= 0 || element.Expires > childDrainTime {
			t.Errorf("an element stays for %s", element.Expires)
		}
	}
	state, _ := os.ReadFile(e.stateFile)
	const allFamilies = 0
	addresses, err := e.Netlink().AddrList(e.Link(t, "lo"), allFamilies)
	if err != nil {
		t.Fatal(err)
	}
	leftovers := len(elements)
	for _, a := range addresses {
		ip, _ := netip.AddrFromSlice(a.IP)
		ip = ip.Unmap()
		if ip.IsLoopback() {
			continue
		}
		leftovers++
		if a.ValidLft > 2 { // childDrainTime, rounded up to whole seconds
			t.Errorf("%s stays for %d s", ip, a.ValidLft)
		}
		if !strings.Contains(string(state), `"`+ip.String()+`"`) {
			t.Errorf("%s is in the kernel and not in the state file", ip)
		}
	}
	return leftovers
}

func (e *edge) forwardingElements(t *testing.T) []nftables.SetElement {
	t.Helper()
	var all []nftables.SetElement
	e.mustDo(func() error {
		conn, err := nftables.New()
		if err != nil {
			return err
		}
		for _, n := range networks() {
			table := &nftables.Table{Family: n.tableFamily, Name: "headgate_flows"}
			found, err := conn.GetSetElements(&nftables.Set{Table: table, Name: "next_host "})
			if err == nil { // the table may not exist
				all = append(all, found...)
			}
		}
		return nil
	})
	return all
}
