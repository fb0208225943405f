package gossip

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/testlog"
)

const waitTimeout = 2 * time.Minute

// testHost uses real sockets on the loopback interface. Members returns the known hosts sorted by name, so in a group of a, b and c,
// Members()[1] is b.
type testHost struct {
	*Gossip
	stop func()
	log  *testlog.Buffer
}

type hostSpec struct {
	name      string
	secret    Secret
	configure func(*Config)
}

func startHost(t *testing.T, spec hostSpec, peers ...*testHost) *testHost {
	t.Helper()
	log := &testlog.Buffer{}
	cfg := Config{
		Cluster: "test", Host: spec.name, Bind: netip.MustParseAddrPort("127.0.0.1:0"), Secrets: []Secret{spec.secret},
		Keyring: filepath.Join(t.TempDir(), "keyring"), JoinInterval: 200 * time.Millisecond, Log: slog.New(slog.NewTextHandler(log, nil)),
	}
	for _, p := range peers {
		cfg.Peers = append(cfg.Peers, p.Address().String())
	}
	if spec.configure != nil {
		spec.configure(&cfg)
	}
	g, err := New(cfg)
	// For port 0, the kernel chooses a port that is free for TCP. Any other process may have that port for UDP.
	for cfg.Bind.Port() == 0 && isUDPPortInUse(err) {
		g, err = New(cfg)
	}
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- g.Run(ctx) }()
	stop := sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	t.Cleanup(stop)
	return &testHost{Gossip: g, stop: stop, log: log}
}

// isUDPPortInUse has to match text, because memberlist does not wrap the error of the bind.
func isUDPPortInUse(err error) bool {
	return err != nil && strings.Contains(err.Error(), "UDP listener") && strings.Contains(err.Error(), syscall.EADDRINUSE.Error())
}

func (h *testHost) memberNames() string {
	var names []string
	for _, m := range h.Members() {
		names = append(names, m.Name)
	}
	return strings.Join(names, " ")
}

func (h *testHost) hasCondition(k Kind, text string) bool {
	return slices.ContainsFunc(h.Status().Conditions, func(c Condition) bool { return c.Kind == k && strings.Contains(c.Message, text) })
}

func waitForMembers(t *testing.T, names string, hosts ...*testHost) {
	t.Helper()
	netns.Eventually(t, waitTimeout, "members "+names, func() bool {
		for _, h := range hosts {
			if h.memberNames() != names {
				return false
			}
		}
		return true
	})
}

func TestHostsFindEachOtherAndTheirMetadata(t *testing.T) {
	for name, address := range map[string]string{"IPv4": "127.0.0.1:0", "IPv6": "[::1]:0"} {
		t.Run(name, func(t *testing.T) {
			if name == "IPv6" {
				needs.OrSkip(t, needs.IPv6())
			}
			secret := NewSecret()
			bind := func(c *Config) { c.Bind = netip.MustParseAddrPort(address) }
			a := startHost(t, hostSpec{"a", secret, bind})
			b := startHost(t, hostSpec{"b", secret, bind}, a)
			c := startHost(t, hostSpec{"c", secret, bind}, a, b)
			waitForMembers(t, "a b c", a, b, c)
			meta := bytes.Repeat([]byte{0xfe}, MaxMeta)
			if err := b.SetMeta(meta); err != nil {
				t.Fatal(err)
			}
			copy(meta, "changed later") // SetMeta must have made its own copy
			want := bytes.Repeat([]byte{0xfe}, MaxMeta)
			netns.Eventually(t, waitTimeout, "c knows the metadata of b", func() bool { return bytes.Equal(c.Members()[1].Meta, want) })
			if err := b.SetMeta(make([]byte, MaxMeta+1)); err == nil {
				t.Errorf("%d bytes of metadata are accepted, want an error", MaxMeta+1)
			}
			if total := MaxMeta + metaHeaderBytes; total >= 200 {
				t.Errorf("the metadata with its header has %d bytes, want less than the documented 200", total)
			}
			b.stop()
			waitForMembers(t, "a c", a, c)
		})
	}
}

func TestTheLogTellsALeaveFromADeath(t *testing.T) {
	secret := NewSecret()
	a := startHost(t, hostSpec{name: "a", secret: secret})
	b := startHost(t, hostSpec{name: "b", secret: secret}, a)
	waitForMembers(t, "a b", a, b)
	(&delegate{a.Gossip}).NotifyLeave(&memberlist.Node{Name: "dead", Meta: (&delegate{b.Gossip}).NodeMeta(memberlist.MetaMaxSize)})
	b.stop()
	for _, want := range []string{"host=dead left=false", "host=b left=true"} {
		netns.Eventually(t, waitTimeout, want, func() bool { return strings.Contains(a.log.String(), want) })
	}
}

// A host retries its configured peers forever. It therefore joins a peer that starts late, and joins it again after a restart.
func TestLateOrRestartedPeerIsJoined(t *testing.T) {
	secret := NewSecret()
	peerAddress := reserveAddress(t)
	a := startHost(t, hostSpec{"a", secret, func(c *Config) {
		// Host a knows its peer only by the name edge.test, without a port. A host then assumes that the peer listens on the same port as itself.
		// So host a must use the peer's port number, on another loopback address.
		c.Peers = []string{"edge.test"}
		c.Lookup = fakeResolver(t, peerAddress.Addr())
		c.Bind = netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), peerAddress.Port())
	}})
	netns.Eventually(t, waitTimeout, "a reports the absent peer", func() bool { return a.hasCondition(Unreachable, "connection refused") })
	bindToPeerAddress := func(c *Config) { c.Bind = peerAddress }
	b := startHost(t, hostSpec{"b", secret, bindToPeerAddress})
	waitForMembers(t, "a b", a, b)
	netns.Eventually(t, waitTimeout, "the condition is over", func() bool { return !a.hasCondition(Unreachable, "") })
	b.stop()
	waitForMembers(t, "a", a)
	b = startHost(t, hostSpec{"b", secret, bindToPeerAddress})
	waitForMembers(t, "a b", a, b)
	// The peer was absent twice. Only the start and the end of each absence may be logged, which makes at most four lines.
	if n := strings.Count(a.log.String(), "condition=Unreachable"); n > 4 {
		t.Errorf("%d lines about one absent peer:\n%s", n, a.log)
	}
}

// A link that drops packets must not look like a host with another release.
func TestSilentPeerIsUnreachable(t *testing.T) {
	silent, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	a := startHost(t, hostSpec{"a", NewSecret(), func(c *Config) { c.Peers = []string{silent.Addr().String()} }})
	netns.Eventually(t, waitTimeout, "a reports the silent peer", func() bool { return a.hasCondition(Unreachable, "no response") })
	if a.hasCondition(JoinFailed, "") {
		t.Errorf("the peer counts as reachable:\n%s", a.log)
	}
}

// Host a's attempt to join b can take seconds to fail. Meanwhile, b may join a by itself. Host a must then not report b as unreachable: it
// never tries to join an existing member again, so nothing would ever clear that condition.
func TestFailedJoinIsNotReportedIfPeerHasJoined(t *testing.T) {
	address := reserveAddress(t)
	a := startHost(t, hostSpec{name: "a", secret: NewSecret()})
	events := &delegate{g: a.Gossip}
	events.NotifyJoin(&memberlist.Node{Name: "b", Addr: address.Addr().AsSlice(), Port: address.Port()})
	a.join(t.Context(), address) // fails, because nothing listens at the address
	if faults := a.Status().Conditions; len(faults) > 0 {
		t.Errorf("faults of a member: %+v", faults)
	}
}

// reserveAddress returns an address on 127.0.0.3 that stays free while a test stops and restarts a host there. No other code binds to
// 127.0.0.3, so only a wildcard listener or another call of this function could take the port. To prevent both, the function keeps the same
// port number bound on 127.0.0.4 until the test ends.
func reserveAddress(t *testing.T) netip.AddrPort {
	t.Helper()
	// A host needs its port for both TCP and UDP. Try again until a port is free for both.
	for {
		tcp, err := net.Listen("tcp", "127.0.0.4:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = tcp.Close() })
		udp, err := net.ListenPacket("udp", tcp.Addr().String())
		if err == nil {
			t.Cleanup(func() { _ = udp.Close() })
			return netip.AddrPortFrom(netip.MustParseAddr("127.0.0.3"), tcp.Addr().(*net.TCPAddr).AddrPort().Port())
		}
		if !errors.Is(err, syscall.EADDRINUSE) {
			t.Fatal(err)
		}
	}
}

func fakeResolver(t *testing.T, ips ...netip.Addr) func(context.Context, string) ([]netip.Addr, error) {
	return func(_ context.Context, name string) ([]netip.Addr, error) {
		if name != "edge.test" {
			return nil, fmt.Errorf("no such name: %s", name)
		}
		return ips, nil
	}
}

func TestUnresolvablePeerNameIsReported(t *testing.T) {
	a := startHost(t, hostSpec{"a", NewSecret(), func(c *Config) { c.Peers = []string{"gone.test"}; c.Lookup = fakeResolver(t) }})
	netns.Eventually(t, waitTimeout, "a reports the failed lookup", func() bool { return a.hasCondition(Unresolved, "no such name") })
}

func TestErrorNamesThePortInUse(t *testing.T) {
	a := startHost(t, hostSpec{name: "a", secret: NewSecret()})
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer udp.Close()
	for name, address := range map[string]netip.AddrPort{"TCP": a.Address(), "UDP": udp.LocalAddr().(*net.UDPAddr).AddrPort()} {
		g, err := New(Config{Cluster: "test", Host: "b", Bind: address, Secrets: []Secret{NewSecret()}})
		if err == nil {
			_ = g.Close()
			t.Fatalf("%s: %s taken, and no error", name, address)
		}
		for _, want := range []string{address.String(), "another process has the port"} {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: error %q does not say %q", name, err, want)
			}
		}
	}
}

func TestInvalidConfigurationsAreRejected(t *testing.T) {
	good := Config{Cluster: "c", Host: "a", Bind: netip.MustParseAddrPort("127.0.0.1:0"), Secrets: []Secret{NewSecret()}}
	for want, makeInvalid := range map[string]func(*Config){
		`group "": write`:                       func(c *Config) { c.Cluster = "" },
		`host "a/b": write`:                     func(c *Config) { c.Host = "a/b" },
		"bind: write an address and a port":     func(c *Config) { c.Bind = netip.AddrPort{} },
		"no secret: write one with 'headgate":   func(c *Config) { c.Secrets = nil },
		"join interval 1ms: write 100ms":        func(c *Config) { c.JoinInterval = time.Millisecond },
		"MTU 100: write 1280 to 9216":           func(c *Config) { c.MTU = 100 },
		`member "a:b:c:d"`:                      func(c *Config) { c.Peers = []string{"a:b:c:d"} },
		"this host does not have the address":   func(c *Config) { c.Bind = netip.MustParseAddrPort("192.0.2.9:0") },
		"cannot determine the address at which": func(c *Config) { c.Bind = netip.MustParseAddrPort("0.0.0.0:0") },
	} {
		cfg := good
		makeInvalid(&cfg)
		g, err := New(cfg)
		if err == nil {
			_ = g.Close()
			t.Errorf("accepted, want an error with %q", want)
			continue
		}
		if !strings.Contains(err.Error(), want) {
			t.Errorf("error %q, want it to say %q", err, want)
		}
	}
}

// A host that binds 0.0.0.0 must advertise the source address that the kernel would use to reach its peer. For 127.0.0.9, that is
// 127.0.0.1.
func TestWildcardBindAdvertisesSourceAddressOfRouteToPeer(t *testing.T) {
	a := startHost(t, hostSpec{name: "a", secret: NewSecret(), configure: func(c *Config) {
		c.Bind = netip.MustParseAddrPort("0.0.0.0:0")
		c.Peers = []string{"127.0.0.9:1"}
	}})
	if got := a.Address().Addr().String(); got != "127.0.0.1" {
		t.Errorf("advertises %s, want 127.0.0.1", got)
	}
}

// Host b tries to join a with the wrong key or the wrong group name. Both hosts must report the problem and name the other host.
// Repeated attempts are counted, but logged only once.
func TestKeyOrGroupMismatchIsReportedOnBothHosts(t *testing.T) {
	secret := NewSecret()
	for _, tc := range []struct {
		name    string
		other   hostSpec
		kind    Kind
		wantOnA string
		wantOnB string
	}{
		{"wrong key", hostSpec{name: "b", secret: NewSecret()}, WrongKey, `host "b" has the key`, `host "a" has the key`},
		{
			"other cluster", hostSpec{"b", secret, func(c *Config) { c.Cluster = "elsewhere" }}, OtherCluster,
			`host "b" is in the group "elsewhere", but this host is in "test"`, `host "a" is in the group "test", but this host is in "elsewhere"`,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			a := startHost(t, hostSpec{name: "a", secret: secret})
			b := startHost(t, tc.other, a)
			netns.Eventually(t, waitTimeout, "a reports the mismatch", func() bool { return a.hasCondition(tc.kind, tc.wantOnA) })
			netns.Eventually(t, waitTimeout, "b reports the mismatch", func() bool { return b.hasCondition(tc.kind, tc.wantOnB) })
			netns.Eventually(t, waitTimeout, "retries are counted", func() bool { return b.Status().Counts[tc.kind] > 3 })
			if a.memberNames() != "a" || b.memberNames() != "b" {
				t.Errorf("members %s and %s", a.memberNames(), b.memberNames())
			}
			for _, h := range []*testHost{a, b} {
				if n := strings.Count(h.log.String(), "condition="+string(tc.kind)); n != 1 {
					t.Errorf("%d lines at %s, want one:\n%s", n, h.cfg.Host, h.log)
				}
			}
		})
	}
}

// A host normally sends a hello request before it joins, which reveals a wrong key or group. These senders skip the hello and use
// memberlist's protocol directly, over TCP and then UDP. Host a must still report them.
func TestForeignMemberlistTrafficIsReported(t *testing.T) {
	secret := NewSecret()
	a := startHost(t, hostSpec{name: "a", secret: secret})
	for _, c := range []struct {
		other hostSpec
		kind  Kind
		text  string
	}{
		{hostSpec{name: "b", secret: NewSecret()}, WrongKey, "cannot be decrypted"},
		{
			hostSpec{"c", secret, func(c *Config) { c.Cluster = "elsewhere" }}, OtherCluster,
			`gossip of the group "elsewhere" arrives at this host, which is in the group "test"`,
		},
	} {
		sender := startHost(t, c.other)
		if _, err := sender.memberlist.Join([]string{a.Address().String()}); err == nil {
			t.Fatal("joined")
		}
		netns.Eventually(t, waitTimeout, "the stream is reported", func() bool { return a.hasCondition(c.kind, c.text) })
		before := a.Status().Counts[c.kind]
		conn, err := net.Dial("udp", a.Address().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		// A memberlist packet starts with labelMarker, the length of the group's name, and that name. The zeros after it cannot be decrypted.
		packet := append([]byte{labelMarker, byte(len(sender.cfg.Cluster))}, sender.cfg.Cluster...)
		if _, err := conn.Write(append(packet, make([]byte, 60)...)); err != nil {
			t.Fatal(err)
		}
		netns.Eventually(t, waitTimeout, "the packet is counted", func() bool { return a.Status().Counts[c.kind] > before })
	}
	conn, err := net.Dial("tcp", a.Address().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte("GET / HTTP/1.1\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	netns.Eventually(t, waitTimeout, "a foreign protocol is reported", func() bool { return a.hasCondition(OtherCluster, "not headgate") })
}

// A second host named "a" joins the group. The newcomer must refuse to serve, and the original host must keep its membership.
// Once both have stopped, another host can take the name.
func TestNewcomerWithDuplicateNameRefusesToServe(t *testing.T) {
	for name, direct := range map[string]bool{"asked directly": true, "heard through another host": false} {
		t.Run(name, func(t *testing.T) {
			secret := NewSecret()
			original := startHost(t, hostSpec{name: "a", secret: secret})
			b := startHost(t, hostSpec{name: "b", secret: secret}, original)
			waitForMembers(t, "a b", original, b)
			original.started = original.started.Add(-time.Hour) // The original must be clearly older. No other goroutine reads the field yet.
			firstContact := original
			if !direct {
				firstContact = b
			}
			newcomer := startHost(t, hostSpec{name: "a", secret: secret}, firstContact)
			netns.Eventually(t, waitTimeout, "the newcomer refuses", func() bool {
				return strings.Contains(newcomer.NameClashMessage(), "started earlier, so this host does not serve")
			})
			netns.Eventually(t, waitTimeout, "the original host reports the clash", func() bool {
				return original.hasCondition(NameClash, "started later")
			})
			if original.NameClashMessage() != "" {
				t.Errorf("the original host refuses to serve: %s", original.NameClashMessage())
			}
			if got := b.Members(); len(got) != 2 || got[0].Address != original.Address() {
				t.Errorf("b knows %+v, want the old a", got)
			}
			netns.Eventually(t, waitTimeout, "the newcomer logs the address of the original host", func() bool {
				return strings.Contains(newcomer.log.String(), original.Address().String())
			})
			newcomer.stop() // this must not announce that the original "a" has left
			if got := b.memberNames(); got != "a b" {
				t.Errorf("after the newcomer has stopped b knows %s", got)
			}
			original.stop()
			successor := startHost(t, hostSpec{name: "a", secret: secret}, b)
			netns.Eventually(t, waitTimeout, "the name is free",
				func() bool {
					return successor.NameClashMessage() == "" && b.memberNames() == "a b" && b.Members()[0].Address == successor.Address()
				})
		})
	}
}

func TestNameClashEndsWhenOtherHostStops(t *testing.T) {
	secret := NewSecret()
	a := startHost(t, hostSpec{name: "a", secret: secret})
	a.started = a.started.Add(-time.Hour) // makes a clearly the older host, which keeps the name
	newcomer := startHost(t, hostSpec{name: "a", secret: secret}, a)
	netns.Eventually(t, waitTimeout, "the newcomer refuses", func() bool { return newcomer.NameClashMessage() != "" })
	a.stop()
	netns.Eventually(t, waitTimeout, "the newcomer serves", func() bool { return newcomer.NameClashMessage() == "" })
}

func TestAdminEndpoints(t *testing.T) {
	a := startHost(t, hostSpec{name: "a", secret: NewSecret()})
	server := httptest.NewServer(a.Handler())
	defer server.Close()
	expectResponse := func(method, path string, wantStatus int, into any) {
		t.Helper()
		r, err := http.NewRequestWithContext(t.Context(), method, server.URL+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		response, err := server.Client().Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		if response.StatusCode != wantStatus {
			t.Fatalf("%s %s: %s, want %d", method, path, response.Status, wantStatus)
		}
		if into != nil {
			if err := json.NewDecoder(response.Body).Decode(into); err != nil {
				t.Fatal(err)
			}
		}
	}
	var status Status
	expectResponse("GET", StatusPath, 200, &status)
	if status.Host != "a" || len(status.Members) != 1 || len(status.Keys) != 1 {
		t.Errorf("status %+v, want host a with one member and one key", status)
	}
	var reply Reply
	expectResponse("POST", RotatePath, 200, &reply)
	if reply.Old != status.Keys[0] || !reply.Finished || reply.Error != "" {
		t.Errorf("rotation %+v, want the first key to be replaced without an error", reply)
	}
	expectResponse("POST", FinishPath, 200, &reply)
	expectResponse("GET", RotatePath, 405, nil)
	a.cfg.Keyring = ""
	expectResponse("POST", RotatePath, 409, &reply)
	if !strings.Contains(reply.Error, "keyring file") {
		t.Errorf("error %q", reply.Error)
	}
}
