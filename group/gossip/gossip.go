// Package gossip maintains the list of edge hosts in a group, using hashicorp/memberlist. The traffic is encrypted with a key that is
// derived from a shared secret, and is bound to the group's name. The package keeps rejoining the configured hosts, rotates the secret
// without an interruption, and reports why a host cannot be reached.
//
// The same port also carries requests between hosts: Query sends a request to a member over mutual TLS 1.3.
package gossip

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"headgate/internal/wakeup"
)

// Config holds the settings of a Gossip. Cluster, Host and Bind are required, and so is at least one of Secrets and Keyring.
type Config struct {
	// Cluster is the name of the group, which is the same on all hosts. It has 1 to 63 letters, digits, '.', '-' and '_'.
	Cluster string
	// Host is the unique name of this host, with the same syntax as Cluster.
	Host string
	// Bind is the address to listen on, for TCP and UDP. Other hosts cannot connect to 0.0.0.0 or ::, so with such an IP this host advertises
	// the source address of its route to the first peer that is not on loopback. With port 0, which tests use, the kernel chooses the port.
	Bind netip.AddrPort
	// Advertise is the address under which other hosts reach this host, for example behind NAT. It defaults to Bind.
	Advertise netip.AddrPort
	// Peers lists the hosts to join, as IP addresses or DNS names. The port is optional, and defaults to the port of Bind.
	// Names are resolved for each attempt, and all their addresses are used. The list may include this host.
	Peers []string
	// Secrets are the configured secrets (see ReadSecretFile). The first is used for sending, and all are accepted.
	// If there are none, the secrets in the Keyring file are used.
	Secrets []Secret
	// Keyring is the path of the file that stores the secrets after a rotation. Its folder must exist.
	// If it is empty, nothing is stored and rotations are refused.
	Keyring string
	// OnKeys, if not nil, receives the valid secrets, starting with the one in use. It is called by New and after each change, before any
	// other host starts using a new secret. It must not block.
	OnKeys func([]Secret)
	// JoinInterval is the time between attempts to join missing peers. It ranges from 100 ms to 10 min, and defaults to 5 s.
	JoinInterval time.Duration
	// MTU is the path MTU between the hosts, in bytes. It ranges from 1280 to 9216, and defaults to 1500. Lower it on overlay networks.
	MTU int
	// SpansWAN selects timers that tolerate lost packets and long round trips. A dead host then stays a member for about 12 s.
	SpansWAN bool
	// Lookup resolves the names of peers. It defaults to the system's resolver.
	Lookup func(ctx context.Context, host string) ([]netip.Addr, error)
	// Log may be nil, which turns logging off.
	Log *slog.Logger
}

const (
	defaultJoinInterval = 5 * time.Second
	defaultMTU          = 1500
	packetHeaderBytes   = 48   // the headers of IPv6 and UDP
	maxPacketBytes      = 1400 // memberlist's default
	lookupTimeout       = 2 * time.Second
	leaveTimeout        = 500 * time.Millisecond
)

func (c Config) withDefaults() Config {
	if c.JoinInterval == 0 {
		c.JoinInterval = defaultJoinInterval
	}
	if c.MTU == 0 {
		c.MTU = defaultMTU
	}
	if c.Lookup == nil {
		c.Lookup = func(ctx context.Context, host string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		}
	}
	if c.OnKeys == nil {
		c.OnKeys = func([]Secret) {}
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	return c
}

func (c Config) validate() error {
	hasSecretSource := len(c.Secrets) > 0 || c.Keyring != ""
	switch {
	case !validName(c.Cluster):
		return fmt.Errorf("group %q: write 1 to %d letters, digits, '.', '-' or '_'", c.Cluster, maxNameLength)
	case !validName(c.Host):
		return fmt.Errorf("host %q: write 1 to %d letters, digits, '.', '-' or '_'", c.Host, maxNameLength)
	case !c.Bind.IsValid():
		return errors.New("bind: write an address and a port, such as 10.0.0.1:7946")
	case !hasSecretSource || slices.ContainsFunc(c.Secrets, Secret.IsZero):
		return errors.New("no secret: write one with 'headgate gossip genkey'")
	case len(c.Secrets) > maxSecrets:
		return fmt.Errorf("there are %d secrets, but the limit is %d", len(c.Secrets), maxSecrets)
	case c.JoinInterval < 100*time.Millisecond || c.JoinInterval > 10*time.Minute:
		return fmt.Errorf("join interval %v: write 100ms to 10m", c.JoinInterval)
	case c.MTU < 1280 || c.MTU > 9216:
		return fmt.Errorf("MTU %d: write 1280 to 9216", c.MTU)
	}
	for _, p := range c.Peers {
		if _, _, err := splitPeer(p, c.Bind.Port()); err != nil {
			return err
		}
	}
	return nil
}

func validName(text string) bool {
	return text != "" && len(text) <= maxNameLength &&
		strings.Trim(text, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_") == ""
}

func splitPeer(text string, defaultPort uint16) (string, uint16, error) {
	if addrPort, err := netip.ParseAddrPort(text); err == nil && addrPort.Port() != 0 {
		return addrPort.Addr().String(), addrPort.Port(), nil
	}
	if ip, err := netip.ParseAddr(strings.Trim(text, "[]")); err == nil {
		return ip.String(), defaultPort, nil
	}
	host, resultPort := text, defaultPort
	if name, digits, err := net.SplitHostPort(text); err == nil {
		n, err := strconv.ParseUint(digits, 10, 16)
		if err != nil || n == 0 {
			return "", 0, fmt.Errorf("member %q: write a port from 1 to 65535", text)
		}
		host = name
		resultPort = uint16(n)
	}
	const maxDNSNameLength = 253
	if host == "" || len(host) > maxDNSNameLength || strings.ContainsAny(host, " /:[]\t\n") {
		return "", 0, fmt.Errorf("member %q: write an address or a DNS name, with or without a port", text)
	}
	return host, resultPort, nil
}

// Member is a host of the group, possibly this host.
type Member struct {
	Name    string         `json:"name"`
	Address netip.AddrPort `json:"address"`
	Meta    []byte         `json:"meta,omitempty"`
}

// Gossip is this host's membership in the group. It is safe for concurrent use.
type Gossip struct {
	cfg            Config
	instance       uint64 // a random number that tells two processes with one name apart
	started        time.Time
	address        netip.AddrPort // advertised to the others
	addressQuality sourceQuality
	memberlist     *memberlist.Memberlist
	encryptionKeys *memberlist.Keyring
	secretRing     atomic.Pointer[keyring]
	meta           atomic.Pointer[[]byte]
	queryHandler   atomic.Pointer[QueryHandler]
	tlsServer      *channelServer
	conditions     *conditionTracker

	secretRingMu   sync.Mutex    // serializes changes of the keyring
	rotationMu     sync.Mutex    // one rotation at a time
	changed        chan struct{} // returned by Changed; like the next two channels, it is a wake-up signal with capacity 1
	metaChanged    chan struct{}
	clashSuspected chan struct{} // wakes watchClash when another process may have our name
	joined         chan struct{}
	closeOnce      sync.Once
	leaving        atomic.Bool

	mu      sync.Mutex // guards the fields below
	members map[string]Member
	links   map[string]*link // the state of the TLS connection to each member
	clash   clash            // set while another process has this host's name, which is called a name clash
}

// New opens the port and immediately starts responding to other hosts, because memberlist cannot separate the two steps.
// Call Run to join the peers; it closes the Gossip when it returns. If you never call Run, call Close.
func New(cfg Config) (*Gossip, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("gossip: %w", err)
	}
	ring, err := openKeyring(cfg.Keyring, cfg.Secrets, cfg.Log)
	if err != nil {
		return nil, fmt.Errorf("gossip: %w", err)
	}
	cfg.Secrets = nil // from here on, only the keyring holds the secrets
	var random [8]byte
	_, _ = rand.Read(random[:]) // never fails (crypto/rand)
	g := &Gossip{
		cfg: cfg, instance: binary.BigEndian.Uint64(random[:]), started: time.Now(), conditions: newConditionTracker(cfg.Log),
		changed: make(chan struct{}, 1), metaChanged: make(chan struct{}, 1), clashSuspected: make(chan struct{}, 1), joined: make(chan struct{}),
		members: map[string]Member{}, links: map[string]*link{},
	}
	g.secretRing.Store(&ring)
	g.meta.Store(&[]byte{})
	if err := g.open(); err != nil {
		return nil, fmt.Errorf("gossip: %w", err)
	}
	cfg.OnKeys(slices.Clone(ring.Secrets))
	return g, nil
}

const gossipLabel = "gossip"

func (g *Gossip) open() error {
	var err error
	secrets := g.secretRing.Load().Secrets
	accepted := make([][]byte, 0, len(secrets))
	for _, s := range secrets {
		accepted = append(accepted, s.Key(gossipLabel))
	}
	g.encryptionKeys, err = memberlist.NewKeyring(accepted, accepted[0]) // The first key encrypts, and all keys decrypt.
	if err != nil {
		return fmt.Errorf("keyring: %w", err)
	}
	logger := newMemberlistLogger(g.cfg.Log, g.conditions.record)
	t, err := newTransport(g.cfg, logger)
	if err != nil {
		return err
	}
	conf := g.memberlistConfig(t)
	conf.Logger = logger
	err = g.chooseAddress(context.Background(), uint16(t.GetAutoBindPort())) //nolint:forbidigo // New has no context, and lookups time out
	if err != nil {
		return errors.Join(err, t.Shutdown())
	}
	conf.AdvertiseAddr = g.address.Addr().String()
	conf.AdvertisePort = int(g.address.Port())
	g.tlsServer = startChannelServer(g)
	t.start(g.conditions.record, g.tlsServer.handshake)
	g.memberlist, err = memberlist.Create(conf)
	if err != nil {
		g.tlsServer.stop()
		return errors.Join(err, t.Shutdown())
	}
	return nil
}

// memberlistConfig tunes memberlist for 2 to 16 hosts.
func (g *Gossip) memberlistConfig(t *transport) *memberlist.Config {
	conf := memberlist.DefaultLANConfig()
	conf.Name = g.cfg.Host
	conf.Label = g.cfg.Cluster // memberlist puts the label in front of every packet and stream, which keeps different groups apart.
	conf.Transport = t
	conf.BindAddr = g.cfg.Bind.Addr().String()
	conf.BindPort = t.GetAutoBindPort()
	conf.Keyring = g.encryptionKeys
	conf.EnableCompression = false
	conf.TCPTimeout = controlTimeout
	conf.PushPullInterval = 15 * time.Second
	// Gossip only as often as memberlist probes, once per second, so that an idle process rarely wakes up. Gossip.broadcastQuickly speeds up
	// urgent updates.
	conf.GossipInterval = conf.ProbeInterval
	if g.cfg.SpansWAN {
		// The 2 s after the timeout let the probe's fallback to TCP repeat a lost SYN.
		conf.ProbeInterval, conf.ProbeTimeout = 3*time.Second, time.Second
	}
	// The next two settings limit memberlist's adaptive timeouts (Lifeguard), which would slow down failure detection in a small group:
	//   - memberlist delays declaring a host dead until SuspicionMult - 2 other hosts have confirmed the failure. With the value 2, it
	//     waits for no confirmation, which a small group may be unable to give.
	//   - A host that finds itself slow stretches its probe interval, by a factor of up to AwarenessMaxMultiplier (8 by default).
	conf.SuspicionMult = 2
	conf.AwarenessMaxMultiplier = 2
	conf.DeadNodeReclaimTime = time.Second // Free the name of a dead host quickly, so that the host can return with a new address.
	conf.UDPBufferSize = min(maxPacketBytes, g.cfg.MTU-packetHeaderBytes)
	d := &delegate{g}
	conf.Delegate = d
	conf.Events = d
	conf.Conflict = d
	conf.Ping = d
	return conf
}

func (g *Gossip) Address() netip.AddrPort { return g.address }

// Close announces that this host leaves the group, and stops the Gossip. It skips the announcement if this host refuses to serve because
// another process has the same name. The members know hosts only by name, so they would remove that other process.
func (g *Gossip) Close() error {
	var err error
	g.closeOnce.Do(func() {
		if !g.refusesToServe() {
			if leaveErr := g.broadcastQuickly(g.leave); leaveErr != nil {
				g.cfg.Log.Info("the others may see this host leave late", "err", leaveErr)
			}
		}
		err = g.memberlist.Shutdown()
		g.tlsServer.stop()
		g.removeAllLinks()
	})
	if err != nil {
		return fmt.Errorf("gossip: %w", err)
	}
	return nil
}

// leave sends the metadata first, because a node's leave message replaces its other queued messages.
func (g *Gossip) leave(timeout time.Duration) error {
	g.leaving.Store(true)
	_ = g.memberlist.UpdateNode(timeout) // Only a log line of the other hosts depends on it.
	return g.memberlist.Leave(timeout)
}

// Run keeps joining the peers until ctx ends. It then leaves the group by calling Close.
func (g *Gossip) Run(ctx context.Context) error {
	var running sync.WaitGroup
	running.Go(func() { g.keepJoining(ctx) })
	running.Go(func() { g.publishMeta(ctx) })
	running.Go(func() { g.watchClash(ctx) })
	running.Wait()
	return g.Close()
}

// Joined returns a channel that is closed once this host has tried to join every configured peer. From then on, Members includes all
// reachable peers.
func (g *Gossip) Joined() <-chan struct{} { return g.joined }

// Changed returns a channel that receives a signal when Members, NameClashMessage or the secrets change. It has capacity 1, and is never
// closed.
func (g *Gossip) Changed() <-chan struct{} { return g.changed }

// Members returns the hosts that memberlist considers alive, including this host, sorted by name.
func (g *Gossip) Members() []Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	list := make([]Member, 0, len(g.members))
	for _, m := range g.members {
		m.Meta = slices.Clone(m.Meta)
		list = append(list, m)
	}
	slices.SortFunc(list, func(a, b Member) int { return strings.Compare(a.Name, b.Name) })
	return list
}

// MaxMeta is the size limit for SetMeta, in bytes. With this package's own additions, a host's metadata stays below 200 bytes.
// memberlist panics above 512 bytes, and the metadata of several hosts should fit into one small packet.
const MaxMeta = 180

// SetMeta publishes metadata to the other hosts, which see it as Member.Meta. It copies meta and does not block. After several quick calls,
// only the last value may arrive.
func (g *Gossip) SetMeta(meta []byte) error {
	if len(meta) > MaxMeta {
		return fmt.Errorf("gossip: the metadata has %d bytes, but the limit is %d", len(meta), MaxMeta)
	}
	meta = slices.Clone(meta)
	g.meta.Store(&meta)
	wakeup.Send(g.metaChanged)
	return nil
}

// publishMeta passes new metadata to memberlist, which may block.
func (g *Gossip) publishMeta(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.metaChanged:
			_ = g.broadcastQuickly(g.memberlist.UpdateNode) // after a timeout, regular gossip still delivers the update
		}
	}
}

func (g *Gossip) age() time.Duration { return time.Since(g.started) }
