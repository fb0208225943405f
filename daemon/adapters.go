package daemon

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"headgate/component"
	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/ops/symptoms"
	"headgate/sync/assemble"
	"headgate/sync/backend/podreach"
	"headgate/sync/nginx/luapush"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/reconcile"
	"headgate/sync/stream/forwarding"
)

// loopBuilder wraps compose.Builder, which turns Kubernetes objects into routes, for the reconcile loop. Before each build, it refreshes
// the addresses that backends must not use: those of the gateway hosts and of the API servers. Only the loop's goroutine may use it.
type loopBuilder struct {
	*compose.Builder
	apiServers     func() []netip.Addr
	edge           *edgeHosts
	reachability   *podreach.Manager  // nil if pods are neither routed nor probed
	kernel         *forwarding.Client // talks to the privileged process that forwards TCP and UDP ports in the kernel; may be nil
	reach          reach.Options
	configMap      configMapState
	components     *component.Set
	recordDuration func(time.Duration)
	timer          *symptoms.BuildTimer
	log            *slog.Logger

	options compose.Options // the options with which a new Builder is made after a panic
	// buildInProgress is set during a build, and stays set if the build panics. The Builder's caches are then only partly updated.
	buildInProgress bool
}

// withOptions returns a copy of b with a new Builder for the options o. The new Builder inherits the last valid version of each object,
// which is served while the object has an invalid edit.
func (b *loopBuilder) withOptions(o compose.Options) *loopBuilder {
	next := *b
	next.Builder = b.WithOptions(o)
	return &next
}

func (b *loopBuilder) Build(s *snapshot.Snapshot, now time.Time) *compose.Result {
	if b.buildInProgress {
		b.Builder = b.WithOptions(b.options)
	}
	b.buildInProgress = true
	if own, err := assemble.OwnAddresses(); err != nil {
		b.log.Warn("addresses of this host not read: those known before are refused as endpoints", "err", err)
	} else {
		b.ForbidBackendAddresses(own, b.apiServers(), b.edge.addresses(time.Now()))
		b.UseLocalAddresses(assemble.LocalAddresses(&b.options, own))
	}
	if b.kernel != nil {
		b.UseDirectVerdicts(b.kernel.Verdicts())
	}
	b.timer.Start(time.Now())
	defer func() { b.recordDuration(b.timer.Stop(time.Now())) }()
	result := b.Builder.Build(s, now)
	result = b.planReachability(result, s, now)
	result = b.configMap.addToBuild(result)
	result = b.components.AfterBuild(result)
	b.buildInProgress = false
	return result
}

// nginxValidator asks this host's nginx whether it accepts regular expressions and settings.
type nginxValidator struct {
	*luapush.Client
	env     *environment
	process *nginxproc.Proxy
}

func (dp *dataPlane) validator() nginxValidator {
	return nginxValidator{Client: dp.control, env: dp.env, process: dp.proxy}
}

// A command such as `headgate explain` starts a temporary gateway, which must not touch the configured ports. But `nginx -t` briefly binds
// the port of each listener. So a temporary gateway tests with loopback ports from firstTestPort upwards, above the ephemeral range. It
// does no harm if one of them is in use.
const firstTestPort = 61080

func (v nginxValidator) TestSettings(ctx context.Context, m *model.Model) (map[string]string, error) {
	active := v.env.active.Load()
	layout := active.layout
	candidate := *m
	// The settings to test are in the server blocks of the listeners. Private would omit those blocks, as it does for a temporary gateway.
	layout.Private = false
	candidate.Listeners = slices.Clone(active.options.Listeners)
	if v.env.isTemporary {
		loopback := netip.AddrFrom4([4]byte{127, 0, 0, 1})
		for i := range candidate.Listeners {
			candidate.Listeners[i].Address = netip.AddrPortFrom(loopback, uint16(firstTestPort+i))
		}
	}
	return reconcile.FindRejected(ctx, &candidate, layout, v.process.Test)
}

type timedControl struct {
	*luapush.Client
	recordDuration func(time.Duration)
}

func (t timedControl) Push(ctx context.Context, p luapush.Push) (uint64, error) {
	start := time.Now()
	revision, err := t.Client.Push(ctx, p)
	if err == nil {
		t.recordDuration(time.Since(start))
	}
	return revision, err
}
