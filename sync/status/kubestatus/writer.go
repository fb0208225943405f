// Package kubestatus writes headgate's results to the cluster: the gateway's addresses in the status of Ingresses and Services, the
// statuses of Gateway API objects and EdgePolicies, and an Event for each problem. It does not decide what is served.
//
// The edge hosts elect a leader through a Lease, and only the leader writes. The other hosts track the same state, so that they can
// take over without duplicating Events. There are two exceptions: each host reports the Services that it cannot reach, and the
// requests that fail on it.
package kubestatus

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/util/flowcontrol"

	"headgate/gateway/compose"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/ipam"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/internal/sorted"
	"headgate/internal/wakeup"
	"headgate/sync/status/programmed"
)

// Defaults for the leader election. A crashed leader is replaced after 30 s, and one that shuts down after at most 9 s.
const (
	defaultLeaseDuration = 30 * time.Second
	defaultRenewDeadline = 20 * time.Second
	defaultRetryPeriod   = 4 * time.Second
)

const fieldManager = snapshot.FieldManager

// Config configures a Writer.
type Config struct {
	// Client returns the current client. It is called for each request, and may return nil until the cluster is connected.
	Client func() kubernetes.Interface
	// Observed returns the status that a Gateway API object currently has in the cluster, or nil. It is required if Desired.Gateways is set.
	Observed func(kind string, key snapshot.Key) *snapshot.ObservedStatus
	// Programmed asks the hosts that hold a Gateway's addresses whether they serve it. It is required if Desired.Gateways is set.
	Programmed func(context.Context, programmed.Request) programmed.Response
	// Addresses are the IP addresses and DNS names to publish in the status of Ingresses. If there are none, that status is left unchanged.
	Addresses []string
	// HostAddresses are those of Addresses that follow their hosts; see SetHosts.
	HostAddresses []string
	// ClassAddresses overrides Addresses for individual IngressClasses, by class name.
	ClassAddresses map[string][]string
	// ClearOnStop removes the addresses when the last host stops. By default they stay, so that DNS records derived from them survive a
	// restart.
	ClearOnStop bool
	// LeaseNamespace and LeaseName name the Lease; "" means headgate-system and edge-status.
	LeaseNamespace, LeaseName string
	// Identity names this process in the election. The default is the hostname with a random suffix.
	Identity string
	// LeaseDuration, RenewDeadline and RetryPeriod configure client-go's leader election. The defaults are 30 s, 20 s and 4 s.
	// They are halved while there are HostAddresses, because the address of a dead leader stays until another host has the Lease.
	LeaseDuration, RenewDeadline, RetryPeriod time.Duration
	Logger                                    *slog.Logger
}

// Desired is the state that the cluster should show, as computed by one reconcile pass of the daemon.
type Desired struct {
	Snapshot        *snapshot.Snapshot
	ServedIngresses []snapshot.Key // the Ingresses that headgate serves, sorted
	Problems        []problem.Problem
	Classes         map[snapshot.Key]string
	// Classless lists the served Ingresses that name no class, sorted.
	Classless []snapshot.Key
	// AddressAllocations are the addresses that have been allocated to LoadBalancer Services. An ipam.Lease is unrelated to
	// the election Lease.
	AddressAllocations []ipam.Lease
	// ServicesOnHosts are the LoadBalancer Services that get the hosts' own addresses instead.
	ServicesOnHosts []compose.ServiceOnHosts
	// FreedAddresses records which object last had each released address. It is stored on the election Lease too, so that a Service that is
	// deleted and created again gets its old address back on every host.
	FreedAddresses ipam.History
	// DirectReturnAddresses lists, by Service, the addresses that use direct server return.
	DirectReturnAddresses map[snapshot.Key][]netip.Addr
	// Gateways holds the statuses of all Gateway API objects. If it is nil, none are written.
	Gateways *gatewayapi.Statuses
	// Policies holds the statuses of EdgePolicies, sorted by key. They are written by the same code as Gateways, and only if that is set.
	Policies []*edgepolicy.Status
	// HostAddresses, if not nil, returns the addresses for the status of Gateways when Config.Addresses is empty.
	HostAddresses func() []netip.Addr
}

// Writer writes status and Events. Its methods may be called from any goroutine.
type Writer struct {
	config                  Config // its Addresses and ClearOnStop are only initial values, which Publish can replace
	log                     *slog.Logger
	wake                    chan struct{}
	latest                  atomic.Pointer[Desired]
	leader                  leadership
	gateways                *gatewayWriter
	statusLimiter           flowcontrol.RateLimiter
	eventLimiter            flowcontrol.RateLimiter
	warnEventPatchForbidden sync.Once
	warnTooManyClassless    sync.Once

	// Only ReportTraffic, which writes Events about failing requests, uses these two fields.
	trafficBudget   trafficBudget
	trafficFailedAt time.Time

	// classAddresses never changes.
	classAddresses map[string][]networkingv1.IngressLoadBalancerIngress

	mu              sync.Mutex // guards the fields below
	addresses       []networkingv1.IngressLoadBalancerIngress
	hosts           Hosts
	restartElection context.CancelFunc // nil before the first election
	clearOnStop     bool
	servedHistory   servedHistory
	trackedEvents   *eventTracker
	gatewayProblems map[snapshot.Key]problem.Problem // by Gateway: why the Service that headgate creates for it cannot be written
	rewrites        map[string]*rewriteRecord        // by Service UID: how often headgate has written the same status
	conflicts       []problem.Problem
	// ingressesUpToDate is set while no Ingress needs a write. It avoids comparing all Ingresses after each change of an endpoint.
	ingressesUpToDate bool
}

// New returns a Writer, or an error if the configuration is invalid. Nothing is written until Run is called.
func New(config Config) (*Writer, error) {
	if config.Client == nil {
		return nil, errors.New("the status writer has no Kubernetes client")
	}
	addresses, err := parseAddresses(config.Addresses)
	if err != nil {
		return nil, err
	}
	classAddresses, err := parseClassAddresses(config.ClassAddresses)
	if err != nil {
		return nil, err
	}
	setDefault(&config.LeaseNamespace, "headgate-system")
	setDefault(&config.LeaseName, "edge-status")
	setDefault(&config.LeaseDuration, defaultLeaseDuration)
	setDefault(&config.RenewDeadline, defaultRenewDeadline)
	setDefault(&config.RetryPeriod, defaultRetryPeriod)
	if config.Identity == "" {
		host, err := os.Hostname()
		if err != nil {
			return nil, fmt.Errorf("finding the hostname: %w", err)
		}
		config.Identity = host + "_" + rand.Text()[:8]
	}
	// At 50 writes per second, the first statuses of 10,000 Ingresses take 200 s. That is acceptable, because an Ingress is served before its
	// status is written, and it keeps the load on the API server low.
	const statusWritesPerSecond, statusWriteBurst = 50, 100
	const eventWritesPerSecond, eventWriteBurst = 10, 50
	w := &Writer{
		config: config, log: config.Logger, addresses: addresses, classAddresses: classAddresses, clearOnStop: config.ClearOnStop,
		hosts:           Hosts{Addresses: statesOf(config.HostAddresses, nil)},
		wake:            make(chan struct{}, 1),
		statusLimiter:   flowcontrol.NewTokenBucketRateLimiter(statusWritesPerSecond, statusWriteBurst),
		eventLimiter:    flowcontrol.NewTokenBucketRateLimiter(eventWritesPerSecond, eventWriteBurst),
		servedHistory:   servedHistory{},
		trackedEvents:   newEventTracker(),
		trafficBudget:   trafficBudget{},
		gatewayProblems: map[snapshot.Key]problem.Problem{},
		rewrites:        map[string]*rewriteRecord{},
	}
	w.gateways = newGatewayWriter(w)
	if w.log == nil {
		w.log = slog.New(slog.DiscardHandler)
	}
	// Create an elector only to validate the durations of the election, and discard it.
	if _, err := w.newElector(nil); err != nil {
		return nil, fmt.Errorf("lease times: %w", err)
	}
	return w, nil
}

func setDefault[T comparable](value *T, otherwise T) {
	var zero T
	if *value == zero {
		*value = otherwise
	}
}

func parseAddresses(list []string) ([]networkingv1.IngressLoadBalancerIngress, error) {
	var parsed []networkingv1.IngressLoadBalancerIngress
	for _, text := range list {
		if address, err := netip.ParseAddr(text); err == nil && address.Zone() == "" {
			parsed = append(parsed, networkingv1.IngressLoadBalancerIngress{IP: address.Unmap().String()})
			continue
		}
		if len(validation.IsDNS1123Subdomain(text)) > 0 {
			return nil,
				fmt.Errorf("publish.addresses: %q is neither an IP address nor a DNS name: write one such as 192.0.2.10 or edge.example.org", text)
		}
		parsed = append(parsed, networkingv1.IngressLoadBalancerIngress{Hostname: text})
	}
	return parsed, nil
}

// Update passes a new desired state to the Writer, without waiting for any write. If several calls arrive between two writes, only the
// latest state is written. But every call, on every host, records which problems have begun or ended.
func (w *Writer) Update(d Desired) {
	w.mu.Lock()
	before := w.latest.Swap(&d)
	servedChanged := before == nil || !servesSameIngresses(before, &d)
	if servedChanged {
		w.servedHistory.update(&d)
		w.ingressesUpToDate = false
	}
	mayNeedWrites := servedChanged || !onlyEndpointsChanged(before, &d)
	if mayNeedWrites {
		w.updateTrackedEvents(d)
		w.wakeLoop()
	}
	w.mu.Unlock()
	w.gateways.wakeDispatcher()
}

// onlyEndpointsChanged reports whether the EndpointSlices have changed, while everything that affects Events or the statuses of Services
// has stayed the same. Such updates are frequent, so they must not cause a scan of all problems and Services.
//
// Snapshots are immutable and share their unchanged parts, so comparing these parts by identity (== and SameSlice) is enough.
func onlyEndpointsChanged(before, after *Desired) bool {
	if before.Snapshot.EndpointSlices == after.Snapshot.EndpointSlices {
		return false
	}
	if !sorted.SameSlice(before.Snapshot.Services, after.Snapshot.Services) || !sorted.EqualSlices(before.Problems, after.Problems) {
		return false
	}
	return sorted.SameSlice(before.AddressAllocations, after.AddressAllocations) &&
		sorted.SameSlice(before.ServicesOnHosts, after.ServicesOnHosts) &&
		maps.EqualFunc(before.DirectReturnAddresses, after.DirectReturnAddresses, slices.Equal)
}

// The caller must hold w.mu.
func (w *Writer) updateTrackedEvents(d Desired) {
	// Clip makes the append copy the slice, which the caller still uses.
	d.Problems = slices.AppendSeq(slices.Clip(d.Problems), maps.Values(w.gatewayProblems))
	d.Problems = append(d.Problems, w.conflicts...)
	w.trackedEvents.update(&d, time.Now())
}

// The zero Problem clears the Gateway's problem.
func (w *Writer) setGatewayProblem(gateway snapshot.Key, p problem.Problem) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.gatewayProblems[gateway] == p {
		return
	}
	if p == (problem.Problem{}) {
		delete(w.gatewayProblems, gateway)
	} else {
		w.gatewayProblems[gateway] = p
	}
	w.updateTrackedEvents(*w.latest.Load())
	w.wakeLoop()
}

// Publishing holds the settings of Config that can be changed while a Writer runs.
type Publishing struct {
	Addresses     []string // if this becomes empty, addresses that are already published stay
	HostAddresses []string
	ClearOnStop   bool
}

// Publish changes the published addresses and ClearOnStop. If an address is invalid, it returns an error and changes nothing.
func (w *Writer) Publish(p Publishing) error {
	addresses, err := parseAddresses(p.Addresses)
	if err != nil {
		return err
	}
	w.mu.Lock()
	w.addresses = addresses
	if changesLeaseTimes := (len(p.HostAddresses) > 0) != (len(w.hosts.Addresses) > 0); changesLeaseTimes && w.restartElection != nil {
		w.restartElection()
	}
	w.hosts.Addresses = statesOf(p.HostAddresses, w.hosts.Addresses)
	w.ingressesUpToDate = false
	w.clearOnStop = p.ClearOnStop
	w.mu.Unlock()
	w.wakeLoop()
	w.gateways.requestFullResync()
	return nil
}

func (w *Writer) publishingSettings() ([]networkingv1.IngressLoadBalancerIngress, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.addresses, w.clearOnStop
}

func (w *Writer) Identity() string { return w.config.Identity }

func (w *Writer) wakeLoop() { wakeup.Send(w.wake) }

// Run takes part in the election, and writes while this host is the leader. It first waits for an Update and a client. When ctx is
// cancelled, it releases the Lease and returns nil. It may be called only once.
func (w *Writer) Run(ctx context.Context) error {
	if !w.awaitClient(ctx) {
		return nil
	}
	var background sync.WaitGroup
	background.Go(func() { w.runElection(ctx) })
	if w.config.Observed != nil {
		background.Go(func() { w.gateways.dispatch(ctx) })
	}
	w.writeLoop(ctx)
	background.Wait()
	// Only the host that was the leader until the shutdown may clear the addresses.
	addresses, clearOnStop := w.publishingSettings()
	hasAddresses := len(addresses) > 0 || len(w.classAddresses) > 0
	if w.leader.wasLeaderAtShutdown() && clearOnStop && hasAddresses {
		w.clearStatusesIfLastHost(context.WithoutCancel(ctx))
	}
	return nil
}

func (w *Writer) awaitClient(ctx context.Context) bool {
	for w.latest.Load() == nil || w.config.Client() == nil {
		select {
		case <-ctx.Done():
			return false
		case <-w.wake:
		}
	}
	w.wakeLoop() // the loop above may have consumed the signal of the first Update
	return true
}

func (w *Writer) writeLoop(ctx context.Context) {
	tracker := newWriteTracker()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.wake:
		case <-timer.C:
		}
		next := w.writeBatch(ctx, tracker)
		if next.IsZero() {
			timer.Stop()
		} else {
			timer.Reset(max(time.Until(next), 0))
		}
	}
}

// writeBatch returns when the next batch is due, or zero if only a change can make one due.
func (w *Writer) writeBatch(ctx context.Context, tracker *writeTracker) time.Time {
	now := time.Now()
	isLeader := w.leader.leads()
	var jobs []job
	var moreJobsAt time.Time
	w.mu.Lock()
	if isLeader {
		jobs, moreJobsAt = w.leaderJobs(w.latest.Load(), tracker, now)
	} else {
		// A follower writes no statuses, so it has no conflicts with other controllers. Drop any that remain from its time as the leader.
		clear(w.rewrites)
		w.reportConflicts()
		jobs, moreJobsAt = w.eventJobsMatching(now, (*trackedEvent).isHostSpecific)
	}
	w.mu.Unlock()
	tracker.pruneFailures(jobs)
	due, nextRetryAt := tracker.dueJobs(jobs, now)
	w.runJobs(ctx, due, tracker)
	return earlier(nextRetryAt, moreJobsAt)
}

// The caller must hold w.mu.
func (w *Writer) leaderJobs(d *Desired, tracker *writeTracker, now time.Time) ([]job, time.Time) {
	// The Services go first, because a load balancer address is served only once it is in the Service's status.
	serviceWrites, nextServiceWriteAt := w.serviceJobs(d, tracker, now)
	eventWrites, nextEventWriteAt := w.eventJobs(now)
	return slices.Concat(serviceWrites, w.ingressStatusJobs(d, tracker), eventWrites), earlier(nextServiceWriteAt, nextEventWriteAt)
}
