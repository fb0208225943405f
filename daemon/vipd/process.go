// Package vipd implements the VIP process, `headgate vip run`, which moves virtual IPs (VIPs) between edge hosts. The decisions are made by
// the speaker, a state machine in vip/speaker. This package connects the speaker to the kernel's addresses, ARP, NDP, BGP, heartbeats,
// gossip and the local nginx. The process serves the socket that api/vipclient calls, and works without the daemon and without the cluster.
//
// Because the process has CAP_NET_ADMIN, it also manages the IP routes to pods and the kernel's rules for TCP and UDP services.
// On a host without VIPs and without a group, that is all it does.
package vipd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/daemon/forwarder"
	"headgate/group/gossip"
	"headgate/internal/realtime"
	"headgate/internal/shutdown"
	"headgate/internal/socket"
	"headgate/sync/backend/noderoutes"
	"headgate/vip/addr"
	"headgate/vip/election"
	"headgate/vip/speaker"
)

// Process holds all parts of the VIP process.
type Process struct {
	// LogLevel handles /v1/log-level on the admin socket. Set it before Run. If it is nil, the level cannot be changed.
	LogLevel http.Handler
	// Reread reads the configuration again. It may be replaced before Run.
	Reread func() (config.Config, error)
	// ConfigFaults describes parts of the configuration that could not be used, for the status. The caller may add entries before Run.
	ConfigFaults []string
	// unappliedSettings lists the changed configuration settings that a reload could not apply to this process.
	unappliedSettings atomic.Pointer[[]string]

	config  config.Config
	host    string
	version string
	started time.Time
	log     *slog.Logger
	paths   vipclient.Paths

	ignoredMembers     string // why this host runs alone although it has gossip.members, or ""
	scheduler          string // such as "SCHED_RR 10", for the status
	socket             *socket.Socket
	routes             *noderoutes.Reconciler
	services           *forwarder.Services
	firstVIPConfigured chan struct{} // signals that a host without VIPs has been given some; capacity 1

	// The remaining parts exist only on a host with VIPs or in a group. The speaker is created last, so the others exist if it does.
	speaker          *speaker.Speaker
	kernel           *kernel
	wire             *wire
	routers          *bgpAnnouncer
	rehash           *rehash
	drainer          *drainer
	proxyHealth      *proxyCheck
	classes          *classGuard
	grader           *grader
	hooks            *hooks
	transitionCounts *transitionCounts
	members          *members     // nil on a single host
	floating         *floatingIPs // nil without vip.hook
	metrics          *metricsPort // nil without vip.metricsListen
	sysctlFaults     []string     // wrong kernel settings that were found at startup
}

// ErrNoVIP means that the configuration has no VIP.
var ErrNoVIP = errors.New(
	"no VIP is configured: write vip.interface and vip.addresses, such as vip: {interface: eth0, addresses: [192.0.2.10]}")

// New creates all parts and opens their sockets, but does not take any VIP yet. On an error, it closes them again.
// If the process should have real-time priority, call realtime.Enable first, because the heartbeat defaults depend on it.
func New(ctx context.Context, c config.Config, version string, log *slog.Logger) (*Process, error) {
	host, err := c.Gossip.Name()
	if err != nil && c.NeedsSpeaker() {
		return nil, err
	}
	realtime.Throttle()
	p := &Process{
		config: c, host: host, version: version, started: time.Now(), log: log, paths: vipclient.PathsOf(c), scheduler: realtime.Scheduler(),
		firstVIPConfigured: make(chan struct{}, 1),
	}
	p.Reread = func() (config.Config, error) { return c, nil }
	if err := p.open(ctx); err != nil {
		return nil, errors.Join(err, p.close())
	}
	return p, nil
}

// open creates the parts, each after the parts that it depends on.
func (p *Process) open(ctx context.Context) error {
	var err error
	if p.socket, err = openSocket(ctx, p.paths); err != nil {
		return err
	}
	if err := p.openRoutes(); err != nil {
		return err
	}
	secrets, err := p.secretsOfGroup()
	if err != nil {
		return err
	}
	if !p.config.NeedsSpeaker() {
		p.log.Info("no VIP is configured: this process only keeps the routes to pods")
		p.openServices(ctx)
		return nil
	}
	p.metrics = newMetricsPort(p.config.VIP.MetricsListen, p.status, p.log)
	onLink := p.config.OnLinkVIPs()
	p.sysctlFaults = p.applySysctls(onLink.Interfaces())
	if p.kernel, err = openKernel(p.paths, onLink.All(), p.applySysctls, p.log); err != nil {
		return fmt.Errorf("addresses of the VIPs: %w", err)
	}
	p.wire = newWire(p.log.With("component", "wire"))
	// If this process crashes, the other hosts notice it when its heartbeat connections close, so those must close quickly. The kernel closes
	// a dead process's sockets one by one, newest first, and the sockets for ARP and NDP are slow to close. So open the slow sockets here,
	// before the heartbeat connections exist. The kernel will then close them after those connections.
	p.wire.openEarly(onLink.All())
	p.proxyHealth = newProxyCheck(p.config, p.log.With("component", "proxy"))
	p.classes = newClassGuard(p.config, func(ctx context.Context, addresses []netip.Addr) {
		_ = p.speaker.SetWithheld(ctx, addresses) // fails only while the process stops
	})
	p.proxyHealth.onState = p.classes.observe
	p.grader = p.newGrader()
	p.hooks = newHooks(p.config.VIP.Notify, p.log.With("component", "notify"))
	p.drainer = newDrainer(p.config, p.host, p.paths.FormerVIPs, p.log.With("component", "flows"))
	p.openFloatingIPs()
	if err := p.openMembers(secrets); err != nil { //nolint:contextcheck // this only opens ports, and needs no context
		return err
	}
	p.transitionCounts = newTransitionCounts()
	p.openRouters()
	p.openRehash()
	p.openServices(ctx)
	p.drainer.releaseForwardedAddresses()
	// The host must accept packets for its BGP addresses before the speaker announces them. These are the configured VIPs, and the addresses
	// of Kubernetes Services.
	serviceVIPs := p.services.Groups()
	p.putBGPAddressesOnLoopback(serviceVIPs)
	return p.openSpeaker()
}

// longLifetime is how long the kernel keeps the VIPs after this process has died, in the case that no other host could take them over.
const longLifetime = time.Minute

func (p *Process) applySysctls(interfaces []string) (faults []string) {
	for _, name := range interfaces {
		settings, err := addr.EnsureSysctls(name)
		if err != nil {
			p.log.Warn("interface of a VIP is not there: its VIPs wait for it", "iface", name, "err", err)
			continue
		}
		for _, s := range settings {
			if complaint := s.Warning(); complaint != "" {
				p.log.Warn("a kernel setting is wrong for VIPs", "complaint", complaint)
				faults = append(faults, complaint)
			}
		}
	}
	return faults
}

func (p *Process) openMembers(secrets []gossip.Secret) (err error) {
	if !p.config.InGroup() {
		return nil
	}
	p.members, err = openMembers(p.config, p.host, secrets, p.log, localHost{
		ownAddresses: p.ownAddresses, interfacesChanged: p.drainer.interfacesChanged, floating: p.floating,
	})
	if err != nil {
		return err
	}
	// Make the health check fail while another host has the same name, because each would mistake the other's messages for its own.
	p.proxyHealth.veto = p.members.gossip.NameClashMessage
	p.drainer.addressesOf = p.members.linkAddressesOf
	return nil
}

func (p *Process) ownAddresses() []netip.Addr {
	p.kernel.prepareInterfaces()
	return p.drainer.ownAddresses()
}

func (p *Process) openSpeaker() error {
	_, err := os.Stat(p.paths.Drained) // this marker file makes `headgate drain` outlast a restart
	drained := err == nil
	if drained {
		p.log.Info("this host is drained, as before the restart: 'headgate undrain' ends that")
	}
	timing := p.speakerTiming()
	p.kernel.longLifetime = timing.LongLifetime
	p.speaker, err = speaker.New(speaker.Config{
		Host: election.Host(p.host), ExpectedMembers: p.expectedMembers(), Draining: drained,
		Timing: timing,

		VIPs:          p.routers.configuredVIPs,
		AddressGroups: p.services.Groups(),
		ImpededVIPs:   p.services.ImpededVIPs(),
		Withheld:      p.classes.addresses(),
		Grade:         initialGrade(),
		IgnoreGrade:   !p.config.VIP.MoveByGrade,

		Kernel: p.kernel, Wire: p.wire, Publisher: p, Log: p.log.With("component", "speaker"), Observe: p.onTransition,
		OnAddressesChange: p.services.OnAddressesChange,

		DrainTime:       p.drainer.drainDuration(),
		DrainDeadlines:  p.drainer.drainDeadlines(),
		OnDrainExtended: p.drainer.keep,
		OnHoldersChange: p.drainer.setRingMembers,
		FlowsCopiedTo:   p.services.FlowsCopiedTo,
		OnConflictWon:   p.onConflictWon,
		Routers:         p.routers,
		RoutersChanged:  p.routers.changed,
		OnServersChange: p.onServersChanged,
		Resumed:         p.routers.resumed,
		MemberEvents:    p.members.speakerEvents(), Conflicts: p.wire.conflicts, Health: p.proxyHealth.results,
		KernelChanged: p.kernel.addresses.Changes(),
	})
	return err
}

func (p *Process) speakerTiming() speaker.Timing {
	timing := speaker.Timing{ProxyDetection: p.config.ProxyTimeout()}
	if p.members != nil {
		timing.Detection = p.members.detector.Timeout()
	}
	return timing.WithDefaults()
}

func (p *Process) expectedMembers() int {
	return p.config.Gossip.CountOtherMembers(p.host)
}

func (p *Process) Publish(state []byte) {
	if p.members == nil {
		return
	}
	// A new state may move a VIP, so replicate the newest connection tracking entries to the other hosts without delay.
	if c := p.services.Replicator; c != nil {
		c.Flush()
	}
	if err := p.members.detector.Publish(state); err != nil { // This should not happen: the speaker limits the state's size.
		p.log.Error("state not published", "err", err)
	}
}

// onTransition is called from the speaker's goroutine whenever a VIP changes its state on this host.
func (p *Process) onTransition(t speaker.Transition) {
	p.transitionCounts.count(t)
	p.hooks.enqueue(t)
	if p.floating != nil {
		p.floating.onTransition(t)
	}
	realtime.Yield()
	p.drainer.onTransition(t)
	if p.services != nil && p.services.Replicator != nil && t.To == speaker.Active {
		p.services.Replicator.NotifyTakeover()
	}
}

// onConflictWon repeats the work of a takeover, because the other owner has had the VIP's traffic and has run its hook.
func (p *Process) onConflictWon(vip string) {
	if p.floating != nil {
		p.floating.assigner.Take(vip)
	}
	p.drainer.attract(vip)
	if p.services.Replicator != nil {
		p.services.Replicator.NotifyTakeover()
	}
}

// Run manages the VIPs until ctx ends or a part fails, and returns the first error. It shuts down in three stages, each with its own
// context:
//  1. The speaker hands over its VIPs (speakerCtx).
//  2. The parts that the speaker uses stop (partsCtx).
//  3. The socket and the metrics stop (socketCtx).
func (p *Process) Run(ctx context.Context) error {
	g, speakerCtx := errgroup.WithContext(ctx)
	partsCtx, cancelParts := context.WithCancelCause(context.WithoutCancel(ctx))
	stopParts := func() { cancelParts(context.Cause(speakerCtx)) }
	socketCtx, stopSocket := context.WithCancel(context.WithoutCancel(ctx))
	defer stopSocket()
	parts := []func(context.Context) error{p.routes.Run, p.services.Run}
	if !p.config.UsesVIPs() {
		parts = append(parts, p.awaitStartOver)
	}
	if p.speaker == nil {
		shutdown.StartStage(speakerCtx, g, stopParts, p.notifySystemdOfRoutes)
	} else {
		shutdown.StartStage(speakerCtx, g, stopParts, p.runSpeaker)
		parts = append(parts,
			p.awaitBetterAddress,
			p.routers.sessions.Run, p.routers.run, p.routers.loopback.run, p.rehash.run,
			p.grader.run, p.runProxyCheck,
			p.hooks.run, p.drainer.run, p.watchConnectionsInUse,
			p.kernel.addresses.Run, p.wire.run,
			p.notifySystemd,
		)
	}
	if p.floating != nil {
		parts = append(parts, p.floating.assigner.Run, p.floating.watcher.Run)
	}
	if p.members != nil {
		p.members.gossip.HandleQueries(p.queryHandler(partsCtx))
		parts = append(parts, p.members.tasks()...)
		parts = append(parts, p.answerHealthPath)
	}
	shutdown.StartStage(partsCtx, g, stopSocket, parts...)
	shutdown.StartStage(socketCtx, g, func() {}, p.serveSocket, p.metrics.run, p.runGovernor)
	err := g.Wait()
	closeErr := p.close()
	if err == nil {
		err = closeErr
	}
	if err != nil {
		return fmt.Errorf("run: %w", err)
	}
	return nil
}

func (p *Process) runGovernor(ctx context.Context) error {
	if err := realtime.RunGovernor(ctx); err != nil {
		p.log.Warn("much work of this process may delay the proxy: give it CAP_SYS_NICE", "err", err)
	}
	return nil
}

func (p *Process) close() error {
	var errs []error
	if p.members != nil {
		errs = append(errs, p.members.close())
	}
	if p.wire != nil {
		errs = append(errs, p.wire.close())
	}
	if p.routers != nil {
		p.routers.loopback.close()
	}
	if p.drainer != nil {
		p.drainer.close()
	}
	if p.kernel != nil {
		p.kernel.addresses.Close()
	}
	if p.services != nil {
		p.services.Close()
	}
	if p.routes != nil {
		p.routes.Close()
	}
	if p.proxyHealth != nil {
		p.proxyHealth.close()
	}
	if p.socket != nil {
		errs = append(errs, p.socket.Close())
	}
	return errors.Join(errs...)
}

func ignoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}
