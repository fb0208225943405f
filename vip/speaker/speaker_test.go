package speaker

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"headgate/vip/election"
)

// testHost runs a real Speaker, the component that decides which host owns a virtual IP (VIP). It is also the Speaker's fake Kernel,
// Wire (ARP) and Publisher, and sends messages to its peer through a channel.
type testHost struct {
	*Speaker
	name        election.Host
	events      chan MemberEvent
	health      chan Health
	peer        *testHost
	cancel      context.CancelFunc
	runResult   chan error
	transitions []Transition

	mu   sync.Mutex // guards held
	held []Address  // the addresses in the fake kernel
}

// Publish sends the host's state to its peer, without blocking. The message is dropped if the peer's Speaker has ended.
func (h *testHost) Publish(state []byte) {
	go func() {
		select {
		case h.peer.events <- MemberEvent{Host: h.name, Kind: MemberHeard, State: state}:
		case <-h.peer.Speaker.ended:
		}
	}()
}

func (h *testHost) Apply(desired []Address, _ time.Duration) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.held = desired
	return nil
}

func (*testHost) Remove([]netip.Addr) error { return errors.ErrUnsupported }

func (h *testHost) Held() ([]Address, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.held, nil
}

func (h *testHost) macAddress() net.HardwareAddr {
	return net.HardwareAddr("12345" + h.name[len(h.name)-1:])
}

func (h *testHost) Link(string) (Link, error) {
	return Link{Up: true, HardwareAddr: h.macAddress()}, nil
}
func (h *testHost) Announce(Address) error { return nil }
func (h *testHost) Watch([]Address)        {}

// Probe gets a response if the peer has the VIP, and otherwise times out like a real ARP probe.
func (h *testHost) Probe(ctx context.Context, _ Address) (net.HardwareAddr, bool, error) {
	if held, _ := h.peer.Held(); len(held) > 0 {
		return h.peer.macAddress(), true, nil
	}
	select {
	case <-time.After(40 * time.Millisecond):
		return nil, false, nil
	case <-ctx.Done():
		return nil, false, ctx.Err()
	}
}

func startTwoHosts(t *testing.T) (*testHost, *testHost) {
	t.Helper()
	a, b := &testHost{name: "edge1"}, &testHost{name: "edge2"}
	a.peer, b.peer = b, a
	for _, h := range []*testHost{a, b} {
		h.events, h.health, h.runResult = make(chan MemberEvent), make(chan Health), make(chan error, 1)
		var err error
		h.Speaker, err = New(Config{
			Host: h.name, VIPs: []VIP{newVIP("192.0.2.10")}, ExpectedMembers: 1, Kernel: h, Wire: h, Publisher: h,
			Log: slog.New(slog.DiscardHandler), MemberEvents: h.events, Health: h.health,
			Observe: func(tr Transition) { h.transitions = append(h.transitions, tr) },
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, h := range []*testHost{a, b} {
		ctx, cancel := context.WithCancel(t.Context())
		h.cancel = cancel
		go func() { h.runResult <- h.Run(ctx) }()
		h.health <- Health{Ready: true}
	}
	return a, b
}

func (h *testHost) owns() bool { return h.Status().VIPs[0].State == Active }

func TestRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := startTwoHosts(t)
		time.Sleep(45 * time.Millisecond) // the election needs only the 40 ms of one probe
		if a.owns() == b.owns() {
			t.Fatalf("owners: %t and %t", a.owns(), b.owns())
		}

		firstOwner, other := a, b
		if b.owns() {
			firstOwner, other = b, a
		}
		if err := firstOwner.Move(t.Context(), "192.0.2.10", other.name); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Millisecond) // lets the hosts exchange their messages
		if firstOwner.owns() || !other.owns() || !other.Status().VIPs[0].Pinned {
			t.Errorf("not moved: %+v", other.Status().VIPs[0])
		}
		if err := firstOwner.Drain(t.Context()); err != nil {
			t.Fatal(err)
		}
		other.cancel() // the VIP must go back to firstOwner, although that host is draining
		if err := <-other.runResult; err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if held, _ := other.Held(); len(held) != 0 || !firstOwner.owns() {
			t.Errorf("the stopped host holds %v, and the remaining host owns the VIP: %t", held, firstOwner.owns())
		}
		if err := other.Drain(t.Context()); !errors.Is(err, errEnded) {
			t.Errorf("a command after the end: %v", err)
		}
		if err := firstOwner.Undrain(t.Context()); err != nil {
			t.Fatal(err)
		}
		// Release makes the host give the VIP up, although no other host can take it.
		if err := firstOwner.Release(t.Context(), "192.0.2.10"); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if firstOwner.owns() {
			t.Error("owned after its release")
		}
		firstOwner.cancel()
		if err := <-firstOwner.runResult; err != nil {
			t.Fatal(err)
		}
		// The first owner has started, taken the vacant VIP, handed it over, got it back in a second handover, and released it.
		var reasons []string
		for _, tr := range firstOwner.transitions {
			reasons = append(reasons, string(tr.Reason))
		}
		if got, want := strings.Join(reasons, " "), "started vacant handed-over handed-over released"; got != want {
			t.Errorf("reasons %q, want %q", got, want)
		}
	})
}

func TestInvalidConfigIsRejected(t *testing.T) {
	h := &testHost{name: "edge1"}
	good := Config{Host: "edge1", Kernel: h, Wire: h, Publisher: h, Log: slog.New(slog.DiscardHandler)}
	for want, change := range map[string]func(c *Config){
		"a speaker needs a host, a kernel":       func(c *Config) { c.Host = "" },
		"there are 65 VIPs, and the limit is 64": func(c *Config) { c.VIPs = make([]VIP, 65) },
		`VIP "a" has no address`:                 func(c *Config) { c.VIPs = []VIP{{Name: "a"}} },
		`VIP "192.0.2.1" cannot be distinguished from "192.0.2.1": give it another name`: func(c *Config) {
			c.VIPs = []VIP{newVIP("192.0.2.1"), newVIP("192.0.2.1")}
		},
		`VIP "192.0.2.1" and VIP "b" both have the address 192.0.2.1: remove it from one`: func(c *Config) {
			c.VIPs = []VIP{newVIP("192.0.2.1"), newVIP("192.0.2.1", func(v *VIP) { v.Name = "b" })}
		},
	} {
		c := good
		change(&c)
		if _, err := New(c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %s", err, want)
		}
	}
}
