// Package heartbeat tests the failure detector, vip/heartbeat. Each host is a process in its own network namespace, so that the tests can
// inject real process and network faults.
package heartbeat

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"headgate/test/kit/labhost"
	"headgate/test/kit/netns"
	"headgate/vip/heartbeat"
)

const (
	childFlag   = "HEADGATE_TEST_DETECT" // if set, the test binary runs as a detector with this JSON configuration
	waitTimeout = 20 * time.Second
	port        = 7947
)

func TestMain(m *testing.M) {
	if text := os.Getenv(childFlag); text != "" {
		if err := child(text); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// childConfig is the configuration of a child process.
type setup struct {
	Host       string
	Key        []byte
	Listen     netip.AddrPort
	Interfaces []string
	Interval   time.Duration
	Misses     int
	Members    []heartbeat.Member
}

// childMessage is one JSON line of a child's output. It is either an event about another host, such as "crashed", or the response to a
// status request, with the Kind "status".
type line struct {
	Host      string
	Kind      string
	Detector  heartbeat.Via
	Restarted bool
	Reason    string
	State     string
	At        time.Time
	Status    []heartbeat.MemberStatus
	Strangers []heartbeat.Stranger
	Stalls    uint64
}

// runChild runs a failure detector until SIGTERM. It prints every event, and prints its status whenever a line arrives on stdin.
func child(text string) error {
	var s setup
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		return err
	}
	d, err := heartbeat.New(heartbeat.Config{Host: s.Host, Keys: [][]byte{s.Key}, Listen: s.Listen, Interfaces: s.Interfaces, Interval: s.Interval, Misses: s.Misses})
	if err != nil {
		return err
	}
	if err := d.SetMembers(s.Members); err != nil {
		return err
	}
	if err := d.Publish([]byte("of " + s.Host)); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	out := make(chan line)
	go func() {
		for e := range d.Events() {
			out <- line{Host: e.Host, Kind: e.Kind.String(), Detector: e.Detector, Restarted: e.Restarted, Reason: e.Reason, State: string(e.State), At: e.At}
		}
	}()
	go func() {
		for in := bufio.NewScanner(os.Stdin); in.Scan(); {
			out <- line{Kind: "status", Status: d.Status(), Strangers: d.Strangers(), Stalls: d.Stalls()}
		}
	}()
	go func() {
		encoder := json.NewEncoder(os.Stdout)
		for l := range out {
			_ = encoder.Encode(l)
		}
	}()
	return d.Run(ctx)
}

// host is a child process that runs a failure detector in its own network namespace.
type host struct {
	*netns.Namespace
	setup
	process *exec.Cmd
	in      io.Writer
	*talk
}

// childOutput collects the messages of one child process.
type talk struct {
	wake  chan struct{} // signals that a message has arrived; its capacity is 1
	taken int           // how many messages awaitEvent has consumed; only the test's goroutine uses it

	mu    sync.Mutex // guards lines
	lines []line
}

// network is either a reliable LAN, or a switch that can drop, duplicate and delay frames.
type network interface {
	Join(t testing.TB, n *netns.Namespace, iface string, addresses ...netip.Prefix)
}

// newHostsOnLAN creates hosts on a new LAN, without starting them.
func lan(t testing.TB, names ...string) (*netns.LAN, []*host) {
	t.Helper()
	l := netns.NewLAN(t)
	return l, on(t, l, names...)
}

// newHosts creates hosts on the given network, and configures each host to monitor all the others.
func on(t testing.TB, l network, names ...string) []*host {
	t.Helper()
	var hosts []*host
	for i, name := range names {
		h := &host{Namespace: labhost.NewEdge(t, "edge").Namespace, setup: setup{
			Host: name, Key: []byte(strings.Repeat("k", 32)), Interfaces: []string{"eth0"}, Interval: 100 * time.Millisecond, Misses: 3,
			Listen: netip.AddrPortFrom(address(i), port),
		}}
		l.Join(t, h.Namespace, "eth0", netip.PrefixFrom(address(i), 24))
		hosts = append(hosts, h)
	}
	for _, h := range hosts {
		for _, other := range hosts {
			if other != h {
				h.Members = append(h.Members, heartbeat.Member{Host: other.Host, Address: other.Listen})
			}
		}
	}
	return hosts
}

func address(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 9, 0, byte(i + 1)}) }

// start runs the process; it is killed when the test ends.
func (h *host) start(t testing.TB) {
	t.Helper()
	text, err := json.Marshal(h.setup)
	if err != nil {
		t.Fatal(err)
	}
	h.talk = &talk{wake: make(chan struct{}, 1)}
	h.process = exec.Command("/proc/self/exe")
	h.process.Env = append(os.Environ(), childFlag+"="+string(text))
	h.process.Stderr = os.Stderr
	out, err := h.process.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if h.in, err = h.process.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := h.Start(h.process); err != nil {
		t.Fatal(err)
	}
	go h.read(out)
	process := h.process
	t.Cleanup(func() {
		_ = process.Process.Signal(syscall.SIGCONT)
		_ = process.Process.Kill()
		_ = process.Wait()
	})
}

func (k *talk) read(out io.Reader) {
	for decoder := json.NewDecoder(out); ; {
		var l line
		if decoder.Decode(&l) != nil {
			return
		}
		k.mu.Lock()
		k.lines = append(k.lines, l)
		k.mu.Unlock()
		select {
		case k.wake <- struct{}{}:
		default:
		}
	}
}

// awaitEvent waits for the next message of a kind about the named host, and skips all messages before it. An empty name matches any host.
func (h *host) next(t testing.TB, kind, about string) line {
	t.Helper()
	limit := time.After(waitTimeout)
	from := h.taken
	for {
		h.mu.Lock()
		for ; h.taken < len(h.lines); h.taken++ {
			if l := h.lines[h.taken]; l.Kind == kind && (about == "" || l.Host == about) {
				h.taken++
				h.mu.Unlock()
				return l
			}
		}
		h.mu.Unlock()
		select {
		case <-h.wake:
		case <-limit:
			h.mu.Lock()
			defer h.mu.Unlock()
			t.Fatalf("%s did not report %q about %q within %v; it reported %+v", h.Host, kind, about, waitTimeout, h.lines[from:])
		}
	}
}

// eventsOfKind returns all messages of the given kinds since the process started.
func (h *host) seen(kinds ...string) []line {
	h.mu.Lock()
	defer h.mu.Unlock()
	var list []line
	for _, l := range h.lines {
		for _, k := range kinds {
			if l.Kind == k {
				list = append(list, l)
			}
		}
	}
	return list
}

func (h *host) status(t testing.TB) line {
	t.Helper()
	if _, err := io.WriteString(h.in, "\n"); err != nil {
		t.Fatal(err)
	}
	return h.next(t, "status", "")
}

func (h *host) signal(t testing.TB, s os.Signal) {
	t.Helper()
	if err := h.process.Process.Signal(s); err != nil {
		t.Fatal(err)
	}
}

// startAll starts the hosts, and waits until each host receives heartbeats from all others over TCP, UDP and raw Ethernet.
func startAll(t testing.TB, hosts ...*host) {
	t.Helper()
	for _, h := range hosts {
		h.start(t)
	}
	for _, h := range hosts {
		netns.Eventually(t, waitTimeout, h.Host+" hears all on every detector", func() bool {
			for _, p := range h.status(t).Status {
				for _, d := range p.Detectors {
					if p.Verdict != 0 && p.Word != "up" || d.Heartbeats < 3 || d.Lost {
						return false
					}
				}
			}
			return true
		})
	}
}
