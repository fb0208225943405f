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

// loopBuilder wraps compose.Builder, which turns Kubernetes objects into routes, for the reconcile loop.
// Before each build, it refreshes the addresses that backends must not use: those of the gateway hosts and of the API servers.
// It also reports each build's duration to the metrics. Only the loop's goroutine may use it.
type loopBuilder struct {
	*compose.Builder
	apiServers     func() []netip.Addr
	edge           *edgeHosts           // the other gateway hosts
	reachability   *podreach.Manager    // nil if pods are neither routed nor probed
	kernel         *forwarding.Client   // the client of the VIP process; nil if the kernel forwards no TCP or UDP ports
	reach          reach.Options        // the settings for reaching pods
	configMap      configMapState       // the settings and problems of the ingress-nginx ConfigMap
	components     *component.Set       // optional features, which may add to a build's result
	recordDuration func(time.Duration)  // records a build's duration in the metrics
	timer          *symptoms.BuildTimer // detects slow builds for the health report
	log            *slog.Logger

	options compose.Options // the options with which a new Builder is made after a panic
	// unfinished stays set if a build panics. The caches of the Builder are then only partly updated.
	unfinished bool
}

// withOptions returns a copy of b with a new Builder for the options o. The new Builder inherits the last good version of each object.
func (b *loopBuilder) withOptions(o compose.Options) *loopBuilder {
	next := *b
	next.Builder = b.WithOptions(o)
	return &next
}

// Build implements the loop's Builder.
func (b *loopBuilder) Build(s *snapshot.Snapshot, now time.Time) *compose.Result {
	// After a panic, start over with a new Builder, whose caches are empty.
	if b.unfinished {
		b.Builder = b.WithOptions(b.options)
	}
	b.unfinished = true
	if own, err := assemble.OwnAddresses(); err != nil {
		b.log.Warn("addresses of this host not read: those known before are refused as upstreams", "err", err)
	} else {
		b.ForbidBackendAddresses(own, b.apiServers(), b.edge.addresses(time.Now()))
	}
	if b.kernel != nil {
		// Tell the builder which ports the hosts can serve with direct server return. The VIP process has probed that.
		b.UseDirectVerdicts(b.kernel.Verdicts())
	}
	b.timer.Start(time.Now())
	defer func() { b.recordDuration(b.timer.Stop(time.Now())) }()
	result := b.Builder.Build(s, now)
	result = b.planReachability(result, s, now) // Choose how to reach each backend: directly, or through a NodePort.
	result = b.configMap.addToBuild(result)
	result = b.components.AfterBuild(result)
	b.unfinished = false
	return result
}

// nginxValidator asks this host's nginx whether it accepts regular expressions and settings. It implements admission.Proxy.
type nginxValidator struct {
	*luapush.Client
	env     *environment
	process *nginxproc.Proxy
}

// validator returns a client that asks nginx whether it would accept a regular expression or a setting.
func (dp *dataPlane) validator() nginxValidator {
	return nginxValidator{Client: dp.control, env: dp.env, process: dp.proxy}
}

// privateTestPort is the first port that `nginx -t` binds in a private gateway, which is the temporary gateway of a command such as
// `headgate explain`. Such a gateway must not use the configured ports, so the test briefly binds loopback ports from here upwards instead.
// They are above the ephemeral range, and `nginx -t` ignores a port that is in use.
const privateTestPort = 61080

// TestSettings tests the model's settings with `nginx -t`, and returns the error message for each rejected setting.
func (v nginxValidator) TestSettings(ctx context.Context, m *model.Model) (map[string]string, error) {
	active := v.env.active.Load()
	layout := active.layout
	candidate := *m
	// With Private, nginx.conf would lack the server blocks of the listeners. Always render them, because they contain the settings to test.
	layout.Private = false
	candidate.Listeners = slices.Clone(active.options.Listeners)
	if v.env.isTemporary {
		loopback := netip.AddrFrom4([4]byte{127, 0, 0, 1})
		for i := range candidate.Listeners {
			candidate.Listeners[i].Address = netip.AddrPortFrom(loopback, uint16(privateTestPort+i))
		}
	}
	return reconcile.FindRejected(ctx, &candidate, layout, v.process.Test)
}

// timedControl reports the duration of each successful configuration push to nginx.
type timedControl struct {
	*luapush.Client
	recordDuration func(time.Duration)
}

// Push implements the loop's Control.
func (t timedControl) Push(ctx context.Context, p luapush.Push) (uint64, error) {
	start := time.Now()
	revision, err := t.Client.Push(ctx, p)
	if err == nil {
		t.recordDuration(time.Since(start))
	}
	return revision, err
}
