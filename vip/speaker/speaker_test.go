package speaker

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"headgate/vip/election"
)

// testHost runs a real Speaker, the component that decides which host owns a virtual IP (VIP). It is also the Speaker's fake Kernel,
// Wire (ARP) and Publisher, and sends messages to its peer through a channel.
type runner struct {
	*Speaker
	name       election.Host
	events     chan MemberEvent
	health     chan Health
	member     *runner
	cancel     context.CancelFunc
	ended      chan error
	transition []Transition

	mu   sync.Mutex // guards held
	held []Address
}

func (r *runner) Publish(state []byte) {
	go func() {
		select {
		case r.member.events <- MemberEvent{Host: r.name, Kind: MemberHeard, State: state}:
		case <-r.member.Speaker.ended:
		}
	}()
}

func (r *runner) Apply(desired []Address, _ time.Duration) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.held = desired
	return nil
}

func (r *runner) Held() ([]Address, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.held, nil
}

// Link derives a unique six-byte MAC address from the last character of the host's name.
func (r *runner) Link(string) (Link, error) {
	return Link{Up: true, HardwareAddr: net.HardwareAddr("12345" + r.name[len(r.name)-1:])}, nil
}
func (r *runner) Announce(Address) error { return nil }
func (r *runner) Watch([]Address)        {}

// Probe gets a response if the peer has the VIP, and otherwise times out like a real ARP probe.
func (r *runner) Probe(ctx context.Context, _ Address) (net.HardwareAddr, bool, error) {
	if held, _ := r.member.Held(); len(held) > 0 {
		return net.HardwareAddr("12345" + r.member.name[len(r.member.name)-1:]), true, nil
	}
	select {
	case <-time.After(40 * time.Millisecond):
		return nil, false, nil
	case <-ctx.Done():
		return nil, false, ctx.Err()
	}
}

func pairOfRunners(t *testing.T) (*runner, *runner) {
	t.Helper()
	a, b := &runner{name: "edge1"}, &runner{name: "edge2"}
	a.member, b.member = b, a
	for _, r := range []*runner{a, b} {
		r.events, r.health, r.ended = make(chan MemberEvent), make(chan Health), make(chan error, 1)
		var err error
		r.Speaker, err = New(Config{
			Host: r.name, VIPs: []VIP{vip("192.0.2.10")}, Members: 1, Kernel: r, Wire: r, Publisher: r,
			Log: slog.New(slog.DiscardHandler), MemberEvents: r.events, Health: r.health,
			Observe: func(tr Transition) { r.transition = append(r.transition, tr) },
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, r := range []*runner{a, b} {
		ctx, cancel := context.WithCancel(t.Context())
		r.cancel = cancel
		go func() { r.ended <- r.Run(ctx) }()
		r.health <- Health{Ready: true}
	}
	return a, b
}

func (r *runner) owns() bool { return r.Status().VIPs[0].State == Active }

// TestRun takes two hosts through an election, a manual move, a shutdown and a release, with the fake clock of synctest.
func TestRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := pairOfRunners(t)
		time.Sleep(45 * time.Millisecond) // the election needs only the 40 ms of one probe
		if a.owns() == b.owns() {
			t.Fatalf("owners: %t and %t", a.owns(), b.owns())
		}
		owner, other := a, b
		if b.owns() {
			owner, other = b, a
		}
		if err := owner.Move(t.Context(), "192.0.2.10", other.name); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Millisecond) // lets the hosts exchange their messages
		if owner.owns() || !other.owns() || !other.Status().VIPs[0].Manual {
			t.Errorf("not moved: %+v", other.Status().VIPs[0])
		}
		if err := owner.Drain(t.Context()); err != nil {
			t.Fatal(err)
		}
		other.cancel() // the VIP must go back to the first owner, although that host is draining
		if err := <-other.ended; err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if held, _ := other.Held(); len(held) != 0 || !owner.owns() {
			t.Errorf("the stopped host holds %v, and the remaining host owns the VIP: %t", held, owner.owns())
		}
		if err := other.Drain(t.Context()); !errors.Is(err, errEnded) {
			t.Errorf("a command after the end: %v", err)
		}
		if err := owner.Undrain(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := owner.Release(t.Context(), "192.0.2.10"); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if owner.owns() {
			t.Error("owned after its release")
		}
		owner.cancel()
		if err := <-owner.ended; err != nil {
			t.Fatal(err)
		}
		var reasons []string
		for _, tr := range owner.transition {
			reasons = append(reasons, string(tr.Reason))
		}
		if got, want := strings.Join(reasons, " "), "started vacant handed-over handed-over released"; got != want {
			t.Errorf("reasons %q, want %q", got, want)
		}
	})
}

func TestConfigurationsThatAreRefused(t *testing.T) {
	r := &runner{name: "edge1"}
	good := Config{Host: "edge1", Kernel: r, Wire: r, Publisher: r, Log: slog.New(slog.DiscardHandler)}
	for want, change := range map[string]func(c *Config){
		"a speaker needs a host, a kernel":                                               func(c *Config) { c.Host = "" },
		"65 VIPs are too many, at most 64 are elected one by one":                        func(c *Config) { c.VIPs = make([]VIP, 65) },
		`VIP "a" has no address`:                                                         func(c *Config) { c.VIPs = []VIP{{Name: "a"}} },
		`VIP "192.0.2.1" cannot be distinguished from "192.0.2.1": give it another name`: func(c *Config) { c.VIPs = []VIP{vip("192.0.2.1"), vip("192.0.2.1")} },
		`VIP "192.0.2.1" and VIP "b" have the address 192.0.2.1: leave it in one`:        func(c *Config) { c.VIPs = []VIP{vip("192.0.2.1"), vip("192.0.2.1", func(v *VIP) { v.Name = "b" })} },
	} {
		c := good
		change(&c)
		if _, err := New(c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %s", err, want)
		}
	}
}
