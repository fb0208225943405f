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

	"headgate/test/kit/netns"
)

const waitTimeout = 2 * time.Minute

// logBuffer collects log output, and is safe for concurrent use.
type journal struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (j *journal) Write(b []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.Write(b)
}

func (j *journal) String() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.String()
}

// testHost is a running Gossip instance, which represents one host of a group. It uses real sockets on the loopback interface.
type running struct {
	*Gossip
	stop func()
	log  *journal
}

type host struct {
	name   string
	secret Secret
	change func(*Config) // optional; modifies the default configuration
}

// startHost starts a host that tries to join the given peers. The host stops when the test ends.
func start(t *testing.T, h host, peers ...*running) *running {
	t.Helper()
	log := &journal{}
	cfg := Config{
		Cluster: "test", Host: h.name, Bind: netip.MustParseAddrPort("127.0.0.1:0"), Secrets: []Secret{h.secret},
		Keyring: filepath.Join(t.TempDir(), "keyring"), JoinInterval: 200 * time.Millisecond, Log: slog.New(slog.NewTextHandler(log, nil)),
	}
	for _, p := range peers {
		cfg.Peers = append(cfg.Peers, p.Address().String())
	}
	if h.change != nil {
		h.change(&cfg)
	}
	g, err := New(cfg)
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
	return &running{Gossip: g, stop: stop, log: log}
}

// memberNames returns the names of the members that the host knows, for example "a b c".
func (r *running) names() string {
	var names []string
	for _, m := range r.Members() {
		names = append(names, m.Name)
	}
	return strings.Join(names, " ")
}

// hasCondition reports whether the host's status lists a condition (a problem with a peer) of kind k whose message contains text.
func (r *running) has(k Kind, text string) bool {
	return slices.ContainsFunc(r.Status().Conditions, func(c Condition) bool { return c.Kind == k && strings.Contains(c.Message, text) })
}

// waitForMembers waits until each of the hosts knows exactly the members in names, for example "a b".
func together(t *testing.T, names string, hosts ...*running) {
	t.Helper()
	netns.Eventually(t, waitTimeout, "members "+names, func() bool {
		return !slices.ContainsFunc(hosts, func(h *running) bool { return h.names() != names })
	})
}

func TestHostsFindEachOtherAndTheirMetadata(t *testing.T) {
	for name, at := range map[string]string{"IPv4": "127.0.0.1:0", "IPv6": "[::1]:0"} {
		t.Run(name, func(t *testing.T) {
			s := NewSecret()
			bind := func(c *Config) { c.Bind = netip.MustParseAddrPort(at) }
			a := start(t, host{"a", s, bind})
			b := start(t, host{"b", s, bind}, a)
			c := start(t, host{"c", s, bind}, a, b)
			together(t, "a b c", a, b, c)
			meta := bytes.Repeat([]byte{0xfe}, MaxMeta)
			if err := b.SetMeta(meta); err != nil {
				t.Fatal(err)
			}
			copy(meta, "changed later") // SetMeta must have made its own copy
			want := bytes.Repeat([]byte{0xfe}, MaxMeta)
			netns.Eventually(t, waitTimeout, "c knows the metadata of b", func() bool { return bytes.Equal(c.Members()[1].Meta, want) })
			if err := b.SetMeta(make([]byte, MaxMeta+1)); err == nil || MaxMeta+metaHead >= 200 {
				t.Errorf("%d bytes of metadata: %v", MaxMeta+1, err)
			}
			b.stop()
			together(t, "a c", a, c)
		})
	}
}

// A host retries its configured peers forever. It therefore joins a peer that starts late, and joins it again after a restart.
func TestAPeerThatComesLaterAndAgainIsJoined(t *testing.T) {
	s := NewSecret()
	later := reserve(t)
	a := start(t, host{"a", s, func(c *Config) {
		c.Peers = []string{"edge.test"}
		c.Lookup = lookup(t, later.Addr())
		c.Bind = netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), later.Port())
	}})
	netns.Eventually(t, waitTimeout, "a reports the absent peer", func() bool { return a.has(Unreachable, "connection refused") })
	at := func(c *Config) { c.Bind = later }
	b := start(t, host{"b", s, at})
	together(t, "a b", a, b)
	netns.Eventually(t, waitTimeout, "the condition is over", func() bool { return !a.has(Unreachable, "") })
	b.stop()
	together(t, "a", a)
	b = start(t, host{"b", s, at})
	together(t, "a b", a, b)
	if n := strings.Count(a.log.String(), "condition=Unreachable"); n > 4 {
		t.Errorf("%d lines about one absent peer:\n%s", n, a.log)
	}
}

// A connection attempt can take seconds to fail, and the peer may join by itself in that time. The failure must not be recorded then:
// members are not retried, so no later attempt would clear the condition.
func TestAnAttemptThatFailsAfterThePeerJoinedLeavesNoFault(t *testing.T) {
	at := reserve(t)
	a := start(t, host{name: "a", secret: NewSecret()})
	(&delegate{g: a.Gossip}).NotifyJoin(&memberlist.Node{Name: "b", Addr: at.Addr().AsSlice(), Port: at.Port()})
	a.join(t.Context(), at)
	if faults := a.Status().Conditions; len(faults) > 0 {
		t.Errorf("faults of a member: %+v", faults)
	}
}

// reserveAddress returns an address on 127.0.0.3 that stays free while a test stops and restarts a host there.
// It keeps the same port bound on 127.0.0.4 until the test ends. The kernel therefore gives the port neither to a wildcard listener
// nor to another call of this function. No other code binds to 127.0.0.3.
func reserve(t *testing.T) netip.AddrPort {
	t.Helper()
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

// fakeResolver returns a DNS lookup function that resolves "edge.test" to ips, and fails for all other names.
func lookup(t *testing.T, ips ...netip.Addr) func(context.Context, string) ([]netip.Addr, error) {
	return func(_ context.Context, name string) ([]netip.Addr, error) {
		if name != "edge.test" {
			return nil, fmt.Errorf("no such name: %s", name)
		}
		return ips, nil
	}
}

func TestANameThatCannotBeLookedUpIsTold(t *testing.T) {
	a := start(t, host{"a", NewSecret(), func(c *Config) { c.Peers = []string{"gone.test"}; c.Lookup = lookup(t) }})
	netns.Eventually(t, waitTimeout, "a reports the failed lookup", func() bool { return a.has(Unresolved, "no such name") })
}

func TestAPortThatIsTakenIsNamed(t *testing.T) {
	a := start(t, host{name: "a", secret: NewSecret()})
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer udp.Close()
	for name, at := range map[string]netip.AddrPort{"TCP": a.Address(), "UDP": udp.LocalAddr().(*net.UDPAddr).AddrPort()} {
		g, err := New(Config{Cluster: "test", Host: "b", Bind: at, Secrets: []Secret{NewSecret()}})
		if err == nil {
			_ = g.Close()
			t.Fatalf("%s: %s taken, and no error", name, at)
		}
		for _, want := range []string{at.String(), "another process has the port"} {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: error %q does not say %q", name, err, want)
			}
		}
	}
}

func TestConfigurationsThatAreRefused(t *testing.T) {
	good := Config{Cluster: "c", Host: "a", Bind: netip.MustParseAddrPort("127.0.0.1:0"), Secrets: []Secret{NewSecret()}}
	for want, spoil := range map[string]func(*Config){
		`group "": write`:                       func(c *Config) { c.Cluster = "" },
		`host "a/b": write`:                     func(c *Config) { c.Host = "a/b" },
		"bind: write an address and a port":     func(c *Config) { c.Bind = netip.AddrPort{} },
		"no secret: write one with 'headgate":   func(c *Config) { c.Secrets = nil },
		"join interval 1ms: write 100ms":        func(c *Config) { c.JoinInterval = time.Millisecond },
		"MTU 100: write 1280 to 9216":           func(c *Config) { c.MTU = 100 },
		`member "a:b:c:d"`:                      func(c *Config) { c.Peers = []string{"a:b:c:d"} },
		"this host does not have the address":   func(c *Config) { c.Bind = netip.MustParseAddrPort("192.0.2.9:0") },
		"no member shows which address of this": func(c *Config) { c.Bind = netip.MustParseAddrPort("0.0.0.0:0") },
	} {
		cfg := good
		spoil(&cfg)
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

func TestAWildcardTellsTheAddressThatLeadsToThePeer(t *testing.T) {
	a := start(t, host{"a", NewSecret(), func(c *Config) { c.Bind = netip.MustParseAddrPort("0.0.0.0:0"); c.Peers = []string{"127.0.0.9:1"} }})
	if got := a.Address().Addr().String(); got != "127.0.0.1" {
		t.Errorf("advertises %s, want 127.0.0.1", got)
	}
}

// Host b tries to join a with the wrong key or the wrong group name. Both hosts must report the problem and name the other host.
// Repeated attempts are counted, but logged only once.
func TestStrangersAreToldOnBothSides(t *testing.T) {
	s := NewSecret()
	for _, c := range []struct {
		name  string
		other host
		kind  Kind
		here  string
		there string
	}{
		{"wrong key", host{name: "b", secret: NewSecret()}, WrongKey, `host "b" says that its key is`, `host "a" says that its key is`},
		{"other cluster", host{"b", s, func(c *Config) { c.Cluster = "elsewhere" }}, OtherCluster, `host "b" says that its group is "elsewhere", and ours is "test"`, `host "a" says that its group is "test", and ours is "elsewhere"`},
	} {
		t.Run(c.name, func(t *testing.T) {
			a := start(t, host{name: "a", secret: s})
			b := start(t, c.other, a)
			netns.Eventually(t, waitTimeout, "a reports the mismatch", func() bool { return a.has(c.kind, c.here) })
			netns.Eventually(t, waitTimeout, "b reports the mismatch", func() bool { return b.has(c.kind, c.there) })
			netns.Eventually(t, waitTimeout, "retries are counted", func() bool { return b.Status().Counts[c.kind] > 3 })
			if a.names() != "a" || b.names() != "b" {
				t.Errorf("members %s and %s", a.names(), b.names())
			}
			for _, h := range []*running{a, b} {
				if n := strings.Count(h.log.String(), "condition="+string(c.kind)); n != 1 {
					t.Errorf("%d lines at %s, want one:\n%s", n, h.cfg.Host, h.log)
				}
			}
		})
	}
}

// A host normally sends a hello request before it joins, which reveals a wrong key or group. These senders skip the hello and use
// memberlist's protocol directly, over TCP and then UDP. Host a must still report them.
func TestPacketsOfStrangersAreTold(t *testing.T) {
	s := NewSecret()
	a := start(t, host{name: "a", secret: s})
	for _, c := range []struct {
		other host
		kind  Kind
		text  string
	}{
		{host{name: "b", secret: NewSecret()}, WrongKey, "cannot be decrypted"},
		{host{"c", s, func(c *Config) { c.Cluster = "elsewhere" }}, OtherCluster, `gossip of the group "elsewhere" comes to this one, which is "test"`},
	} {
		b := start(t, c.other)
		if _, err := b.list.Join([]string{a.Address().String()}); err == nil {
			t.Fatal("joined")
		}
		netns.Eventually(t, waitTimeout, "the stream is reported", func() bool { return a.has(c.kind, c.text) })
		before := a.Status().Counts[c.kind]
		conn, err := net.Dial("udp", a.Address().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		packet := append([]byte{labelByte, byte(len(b.cfg.Cluster))}, b.cfg.Cluster...)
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
	netns.Eventually(t, waitTimeout, "a foreign protocol is reported", func() bool { return a.has(OtherCluster, "not headgate") })
}

// A second host named "a" joins the group. The newcomer must refuse to serve, and the original host must keep its membership.
// Once both have stopped, another host can take the name.
func TestTheNewcomerOfTheSameNameRefuses(t *testing.T) {
	for name, direct := range map[string]bool{"asked directly": true, "heard through another host": false} {
		t.Run(name, func(t *testing.T) {
			s := NewSecret()
			a := start(t, host{name: "a", secret: s})
			b := start(t, host{name: "b", secret: s}, a)
			together(t, "a b", a, b)
			a.begun = a.begun.Add(-time.Hour) // make a clearly older; no other goroutine reads the field yet
			through := a
			if !direct {
				through = b
			}
			c := start(t, host{name: "a", secret: s}, through)
			netns.Eventually(t, waitTimeout, "the newcomer refuses", func() bool {
				return strings.Contains(c.Clash(), "is older: this host does not serve")
			})
			netns.Eventually(t, waitTimeout, "the original host reports the clash", func() bool { return a.has(NameClash, "is younger") })
			if a.Clash() != "" {
				t.Errorf("the original host refuses to serve: %s", a.Clash())
			}
			if got := b.Members(); len(got) != 2 || got[0].Address != a.Address() {
				t.Errorf("b knows %+v, want the old a", got)
			}
			netns.Eventually(t, waitTimeout, "the newcomer logs the address of the original host", func() bool {
				return strings.Contains(c.log.String(), a.Address().String())
			})
			c.stop() // this must not announce that the original "a" has left
			if got := b.names(); got != "a b" {
				t.Errorf("after the newcomer has stopped b knows %s", got)
			}
			a.stop()
			d := start(t, host{name: "a", secret: s}, b)
			netns.Eventually(t, waitTimeout, "the name is free",
				func() bool { return d.Clash() == "" && b.names() == "a b" && b.Members()[0].Address == d.Address() })
		})
	}
}

func TestAClashEndsWithTheRival(t *testing.T) {
	s := NewSecret()
	a := start(t, host{name: "a", secret: s})
	a.begun = a.begun.Add(-time.Hour)
	c := start(t, host{name: "a", secret: s}, a)
	netns.Eventually(t, waitTimeout, "the newcomer refuses", func() bool { return c.Clash() != "" })
	a.stop()
	netns.Eventually(t, waitTimeout, "the newcomer serves", func() bool { return c.Clash() == "" })
}

func TestKeysRotateWithoutAGap(t *testing.T) {
	s := NewSecret()
	var mu sync.Mutex
	told := map[string][]string{} // by host name: the key IDs of each OnKeys call
	hear := func(name string) func(*Config) {
		return func(c *Config) {
			c.OnKeys = func(keys []Secret) {
				mu.Lock()
				defer mu.Unlock()
				told[name] = append(told[name], idList(keys))
			}
		}
	}
	a := start(t, host{"a", s, hear("a")})
	b := start(t, host{"b", s, hear("b")}, a)
	c := start(t, host{"c", s, hear("c")}, a, b)
	together(t, "a b c", a, b, c)
	r, err := b.RotateKey(t.Context())
	if err != nil || !r.Used || !r.Finished || r.Old != s.ID() || len(r.Hosts) != 3 {
		t.Fatalf("%+v, %v", r, err)
	}
	for _, h := range []*running{a, b, c} {
		if got := h.Status(); len(got.Keys) != 1 || got.Keys[0] != r.New || len(got.Retired) != 1 || got.Retired[0].ID != r.Old {
			t.Errorf("%s: keys %v, retired %v", h.cfg.Host, got.Keys, got.Retired)
		}
		// The key in use comes first. The new key is accepted, then used, and finally the old key is retired.
		want := []string{r.Old, r.Old + "," + r.New, r.New + "," + r.Old, r.New}
		mu.Lock()
		if got := told[h.cfg.Host]; !slices.Equal(got, want) {
			t.Errorf("%s was told the keys %v, want %v", h.cfg.Host, got, want)
		}
		mu.Unlock()
		for _, text := range []string{s.Reveal(), h.Secrets()[0].Reveal()} {
			if strings.Contains(h.log.String(), text) {
				t.Error("a secret appears in the log")
			}
		}
	}
	if err := a.SetMeta([]byte("after")); err != nil {
		t.Fatal(err)
	}
	netns.Eventually(t, waitTimeout, "gossip goes on under the new key", func() bool { return string(c.Members()[0].Meta) == "after" })
	together(t, "a b c", a, b, c)
	if n := a.Status().Counts[WrongKey] + b.Status().Counts[WrongKey] + c.Status().Counts[WrongKey]; n > 0 {
		t.Errorf("%d packets could not be decrypted on the way", n)
	}
}

// Host c is down during a key rotation. It returns while both keys are valid, so it can join and receives the new key.
// Host "late" arrives after the old key was retired, so it is rejected with an explanation.
func TestAHostThatWasAwayDuringARotation(t *testing.T) {
	s := NewSecret()
	folder := t.TempDir()
	address := reserve(t)
	at := func(c *Config) { c.Keyring, c.Bind = filepath.Join(folder, "keyring"), address }
	away := address.String()
	a := start(t, host{"a", s, func(c *Config) { c.Peers = []string{away} }})
	b := start(t, host{name: "b", secret: s}, a)
	c := start(t, host{"c", s, at}, a, b)
	together(t, "a b c", a, b, c)
	c.stop()
	together(t, "a b", a, b)

	r, err := a.RotateKey(t.Context())
	if err != nil || !r.Used || r.Finished {
		t.Fatalf("%+v, %v: want used and not finished", r, err)
	}
	if last := r.Hosts[len(r.Hosts)-1]; last.Host != away || last.OK || !strings.Contains(last.Message, "away") {
		t.Errorf("the absent host: %+v", last)
	}
	if _, err := b.RotateKey(t.Context()); !errors.Is(err, ErrRotation) || !strings.Contains(err.Error(), "finish it first") {
		t.Errorf("a second rotation: %v", err)
	}
	c = start(t, host{"c", s, at}, a, b)
	together(t, "a b c", a, b, c)
	if got := c.Status().Keys; got[0] != r.New {
		t.Errorf("it came back with the keys %v, want %s first", got, r.New)
	}
	c.stop()
	together(t, "a b", a, b)

	late := start(t, host{name: "late", secret: s}) // has no peers, so it never receives the new key
	f, err := a.FinishRotation(t.Context())
	if err != nil || !f.Finished {
		t.Fatalf("%+v, %v", f, err)
	}
	late.stop()
	late = start(t, host{name: "late", secret: s}, a)
	netns.Eventually(t, waitTimeout, "the late host reports its retired key", func() bool {
		return late.has(RetiredKey, `host "a" says that our key `+s.ID()+" was retired at ")
	})
	netns.Eventually(t, waitTimeout, "a reports the retired key", func() bool {
		return a.has(RetiredKey, `host "late" comes with the key `+s.ID())
	})
	if late.names() != "late" {
		t.Errorf("let in with a retired key: %s", late.names())
	}
	c = start(t, host{"c", s, at}, a, b)
	together(t, "a b c", a, b, c)
}

// The operator replaces the secret file of host a and restarts it. Host b, which still has the old secret, must fetch the new secret
// from a.
func TestASecretThatIsReplacedByHandOnOneHostAfterTheOther(t *testing.T) {
	old, fresh := NewSecret(), NewSecret()
	folder := t.TempDir()
	at := func(c *Config) { c.Keyring = filepath.Join(folder, "keyring") }
	a := start(t, host{"a", old, at})
	b := start(t, host{name: "b", secret: old}, a)
	together(t, "a b", a, b)
	a.stop()
	together(t, "b", b)
	a = start(t, host{"a", fresh, func(c *Config) {
		at(c)
		c.Peers = []string{b.Address().String()}
		c.Bind = netip.AddrPortFrom(c.Bind.Addr(), a.Address().Port())
	}})
	together(t, "a b", a, b)
	netns.Eventually(t, waitTimeout, "b has fetched the new secret", func() bool { return b.Status().Keys[0] == fresh.ID() })
}

func TestARotationThatAMemberRefusesChangesNothing(t *testing.T) {
	s := NewSecret()
	folder := filepath.Join(t.TempDir(), "gone")
	a := start(t, host{name: "a", secret: s})
	b := start(t, host{name: "b", secret: s}, a)
	together(t, "a b", a, b)
	b.cfg.Keyring = filepath.Join(folder, "keyring") // the folder does not exist, which simulates a disk failure
	r, err := a.RotateKey(t.Context())
	if !errors.Is(err, ErrRotation) || r.Used || len(r.Hosts) != 1 || r.Hosts[0].OK || !strings.Contains(r.Hosts[0].Message, "write the keyring") {
		t.Fatalf("%+v, %v", r, err)
	}
	for _, h := range []*running{a, b} {
		if got := h.Status(); len(got.Keys) != 1 || got.Keys[0] != s.ID() {
			t.Errorf("%s: keys %v, want %s alone", h.cfg.Host, got.Keys, s.ID())
		}
	}
}

func TestARotationNeedsAKeyringFile(t *testing.T) {
	a := start(t, host{"a", NewSecret(), func(c *Config) { c.Keyring = "" }})
	if _, err := a.RotateKey(t.Context()); !errors.Is(err, ErrRotation) || !strings.Contains(err.Error(), "keyring file") {
		t.Errorf("error %v", err)
	}
}

func TestTheAdminPaths(t *testing.T) {
	a := start(t, host{name: "a", secret: NewSecret()})
	server := httptest.NewServer(a.Handler())
	defer server.Close()
	ask := func(method, path string, code int, into any) {
		t.Helper()
		r, err := http.NewRequestWithContext(t.Context(), method, server.URL+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		answer, err := server.Client().Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer answer.Body.Close()
		if answer.StatusCode != code {
			t.Fatalf("%s %s: %s, want %d", method, path, answer.Status, code)
		}
		if into != nil {
			if err := json.NewDecoder(answer.Body).Decode(into); err != nil {
				t.Fatal(err)
			}
		}
	}
	var s Status
	ask("GET", StatusPath, 200, &s)
	if s.Host != "a" || len(s.Members) != 1 || len(s.Keys) != 1 {
		t.Errorf("status %+v", s)
	}
	var r Reply
	ask("POST", RotatePath, 200, &r)
	if r.Old != s.Keys[0] || !r.Finished || r.Error != "" {
		t.Errorf("rotation %+v", r)
	}
	ask("POST", FinishPath, 200, &r)
	ask("GET", RotatePath, 405, nil)
	a.cfg.Keyring = ""
	ask("POST", RotatePath, 409, &r)
	if !strings.Contains(r.Error, "keyring file") {
		t.Errorf("error %q", r.Error)
	}
}
