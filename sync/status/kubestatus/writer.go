// Package kubestatus writes back to the cluster: the gateway's addresses in the status of Ingresses and Services, the statuses of Gateway API
// and of EdgePolicies, and an Event for every Problem. It decides nothing about what is served. Only the edge host that holds a Lease writes. The others keep
// count, so that they can take over without repeating Events. The exception are Events about blocked Services, which each
// host writes for its own source addresses, and Events about failing requests, which the host with the traffic writes.
//
// daemon runs it if the source is a cluster and status is enabled, and the loop calls Update after each pass. ProblemLog writes the
// same Problems to the log of every host, and needs no cluster.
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

	"headgate/gateway/edgepolicy"
	"headgate/gateway/ipam"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/internal/sorted"
	"headgate/internal/wakeup"
	"headgate/sync/status/programmed"
)

// Times of the Lease; a zero in Config means these. A dead writer is replaced after 30 s, one that stops after at most 9 s.
const (
	defaultLeaseDuration = 30 * time.Second
	defaultRenewDeadline = 20 * time.Second
	defaultRetryPeriod   = 4 * time.Second
)

// fieldManager stands in managedFields of what is written.
const fieldManager = snapshot.FieldManager

// Config says what to write and who may.
type Config struct {
	// Client gives the client to use, asked for each call; it may return nil until there is one.
	Client func() kubernetes.Interface
	// Observed returns the status of an object of Gateway API, or nil. Programmed asks the hosts that hold the addresses of a
	// Gateway. Desired.Gateways needs both.
	Observed   func(kind string, key snapshot.Key) *snapshot.Observed
	Programmed func(context.Context, programmed.Question) programmed.Answer
	// Addresses are published: IP addresses and DNS names. Empty publishes nothing and touches no status.
	Addresses []string
	// ClassAddresses take the place of Addresses for the Ingresses of some classes, by the name of the class.
	ClassAddresses map[string][]string
	// ClearOnStop removes the addresses when the last host stops. By default they stay: a restart must not flap DNS.
	ClearOnStop bool
	// LeaseNamespace and LeaseName name the Lease; "" means headgate-system and edge-status.
	LeaseNamespace, LeaseName string
	// Identity names this process among the hosts; "" means the host name and a random part.
	Identity string
	// LeaseDuration, RenewDeadline and RetryPeriod are those of client-go's leader election; 0 means 30, 20 and 4 s.
	LeaseDuration, RenewDeadline, RetryPeriod time.Duration
	// Logger gets what changes about the writing, and what the API server refuses; nil discards.
	Logger *slog.Logger
}

// Desired is the result of one pass of the loop.
type Desired struct {
	Snapshot *snapshot.Snapshot
	Served   []snapshot.Key // sorted; Ingresses whose status is ours
	Problems []problem.Problem
	// Classes has the class of each served Ingress whose class may be in Config.ClassAddresses.
	Classes map[snapshot.Key]string
	// Classless are Ingresses without a class that are served, sorted. They are noted on the Lease for hosts that join.
	Classless []snapshot.Key
	// Leases are the addresses of Services of type LoadBalancer.
	Leases []ipam.Lease
	// Freed is noted on the Lease, so that every host gives a recreated Service the same address.
	Freed ipam.History
	// Direct are those of their addresses that get the ipMode VIP.
	Direct map[snapshot.Key][]netip.Addr
	// Gateways are the statuses of Gateway API; nil writes none.
	Gateways *gatewayapi.Statuses
	// Policies are sorted. Their statuses are written along with those of Gateways.
	Policies []*edgepolicy.Status
	// HostAddresses stand in for Config.Addresses in the status of Gateways; may be nil.
	HostAddresses func() []netip.Addr
}

// Writer writes status and Events. Its methods may be called from any goroutine.
type Writer struct {
	config   Config // but for what Publish changes
	log      *slog.Logger
	wake     chan struct{} // capacity 1: a signal, not a queue
	latest   atomic.Pointer[Desired]
	leader   leadership
	gateways *gatewayWriter
	statuses flowcontrol.RateLimiter
	events   flowcontrol.RateLimiter
	// patchless logs once that Events may not be patched.
	patchless sync.Once
	// crowded logs once that the Lease has no room for all of Desired.Classless.
	crowded sync.Once
	// Only ReportTraffic uses these two.
	traffic         trafficBudget
	trafficFailedAt time.Time

	// ofClass is Config.ClassAddresses as it is written into statuses. It never changes.
	ofClass map[string][]networkingv1.IngressLoadBalancerIngress

	mu          sync.Mutex // guards what follows
	addresses   []networkingv1.IngressLoadBalancerIngress
	clearOnStop bool
	served      servedHistory
	notes       *notes
	problems    map[snapshot.Key]problem.Problem // that the writer has found itself, by Gateway
	rewrites    map[string]*rewrites             // by the UID of a Service
	conflicts   []problem.Problem                // of rewrites, sorted
	// ingressesDone is set while no Ingress needs a write. A changed endpoint then causes no comparison of all Ingresses.
	ingressesDone bool
}

// New makes a Writer; it writes nothing before Run. An error means a Config that cannot work.
func New(config Config) (*Writer, error) {
	if config.Client == nil {
		return nil, errors.New("no client is given")
	}
	addresses, err := parseAddresses(config.Addresses)
	if err != nil {
		return nil, err
	}
	ofClass, err := parseClassAddresses(config.ClassAddresses)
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
			return nil, fmt.Errorf("finding the host name: %w", err)
		}
		config.Identity = host + "_" + rand.Text()[:8]
	}
	w := &Writer{
		config: config, log: config.Logger, addresses: addresses, ofClass: ofClass, clearOnStop: config.ClearOnStop,
		wake: make(chan struct{}, 1),
		// The first status of 10,000 Ingresses takes 200 s; nobody waits for it, and the API server must not notice.
		statuses: flowcontrol.NewTokenBucketRateLimiter(50, 100),
		events:   flowcontrol.NewTokenBucketRateLimiter(10, 50),
		served:   servedHistory{},
		notes:    newNotes(),
		traffic:  trafficBudget{},
		problems: map[snapshot.Key]problem.Problem{},
		rewrites: map[string]*rewrites{},
	}
	w.gateways = newGatewayWriter(w)
	if w.log == nil {
		w.log = slog.New(slog.DiscardHandler)
	}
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

// parseAddresses makes what stands in the status: an IP address becomes ip, a DNS name hostname.
func parseAddresses(list []string) ([]networkingv1.IngressLoadBalancerIngress, error) {
	var parsed []networkingv1.IngressLoadBalancerIngress
	for _, text := range list {
		if address, err := netip.ParseAddr(text); err == nil && address.Zone() == "" {
			parsed = append(parsed, networkingv1.IngressLoadBalancerIngress{IP: address.Unmap().String()})
			continue
		}
		if len(validation.IsDNS1123Subdomain(text)) > 0 {
			return nil, fmt.Errorf("publish.addresses: %q is neither an IP address nor a DNS name: write one such as 192.0.2.10 or edge.example.org", text)
		}
		parsed = append(parsed, networkingv1.IngressLoadBalancerIngress{Hostname: text})
	}
	return parsed, nil
}

// Update hands over the result of a pass. It never blocks. Only the newest result is written, but every host counts the changes between them.
func (w *Writer) Update(d Desired) {
	w.mu.Lock()
	before := w.latest.Swap(&d)
	servedChanged := before == nil || !sameServed(before, &d)
	if servedChanged {
		w.served.update(&d)
		w.ingressesDone = false
	}
	if servedChanged || !onlyEndpointsChanged(before, &d) {
		w.updateNotes(d)
		w.signal()
	}
	w.mu.Unlock()
	w.gateways.poke()
}

// onlyEndpointsChanged reports whether a pass was for a changed pod, and has changed nothing that Events and the statuses of Services show.
// Such passes are frequent, and must not cause a walk through all problems and Services.
func onlyEndpointsChanged(a, b *Desired) bool {
	return a.Snapshot.EndpointSlices != b.Snapshot.EndpointSlices && sorted.SameSlice(a.Snapshot.Services, b.Snapshot.Services) &&
		sorted.EqualSlices(a.Problems, b.Problems) && sorted.SameSlice(a.Leases, b.Leases) && maps.EqualFunc(a.Direct, b.Direct, slices.Equal)
}

// updateNotes is called with w.mu held.
func (w *Writer) updateNotes(d Desired) {
	d.Problems = slices.AppendSeq(slices.Clip(d.Problems), maps.Values(w.problems))
	d.Problems = append(d.Problems, w.conflicts...)
	w.notes.update(&d, time.Now())
}

// setProblem replaces what the writer reports on a Gateway; the zero value ends it.
func (w *Writer) setProblem(gateway snapshot.Key, p problem.Problem) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.problems[gateway] == p {
		return
	}
	if w.problems[gateway] = p; p == (problem.Problem{}) {
		delete(w.problems, gateway)
	}
	w.updateNotes(*w.latest.Load())
	w.signal()
}

// Publishing are the parts of Config that may change while a Writer runs.
type Publishing struct {
	Addresses   []string // as in Config; where it becomes empty, what is published stays
	ClearOnStop bool
}

// Publish replaces what was passed to New. The error is that of New; then nothing changes.
func (w *Writer) Publish(p Publishing) error {
	addresses, err := parseAddresses(p.Addresses)
	if err != nil {
		return err
	}
	w.mu.Lock()
	w.addresses = addresses
	w.ingressesDone = false
	w.clearOnStop = p.ClearOnStop
	w.mu.Unlock()
	w.signal()
	w.gateways.lookAtAll()
	return nil
}

func (w *Writer) published() ([]networkingv1.IngressLoadBalancerIngress, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.addresses, w.clearOnStop
}

// Leader is the identity of the host that writes, as last seen ("" before that), and whether it is this process.
func (w *Writer) Leader() (identity string, mine bool) { return w.leader.state() }

// Identity is the name of this process among the hosts.
func (w *Writer) Identity() string { return w.config.Identity }

func (w *Writer) signal() { wakeup.Send(w.wake) }

// Run takes part in the election and writes while elected, until ctx ends; it returns nil then. It must run at most once.
// It begins with the first Update for which there is a client. At the end the Lease is released.
func (w *Writer) Run(ctx context.Context) error {
	if !w.awaitClient(ctx) {
		return nil
	}
	var election sync.WaitGroup
	election.Go(func() { w.elect(ctx) })
	if w.config.Observed != nil {
		election.Go(func() { w.gateways.dispatch(ctx) })
	}
	w.work(ctx)
	election.Wait()
	if addresses, clearThem := w.published(); w.leader.ledAtStop() && clearThem && len(addresses)+len(w.ofClass) > 0 {
		w.clearUnlessSucceeded(context.WithoutCancel(ctx))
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
	w.signal()
	return true
}

// work writes what is due, again and again.
func (w *Writer) work(ctx context.Context) {
	tries := newTries()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.wake:
		case <-timer.C:
		}
		if next := w.pass(ctx, tries); next.IsZero() {
			timer.Stop()
		} else {
			timer.Reset(max(time.Until(next), 0))
		}
	}
}

// pass writes one batch and says when the next is due; zero: when something changes.
func (w *Writer) pass(ctx context.Context, tries *tries) time.Time {
	now := time.Now()
	_, leads := w.leader.state()
	var jobs []job
	var later time.Time
	w.mu.Lock()
	if leads {
		jobs, later = w.leaderJobs(w.latest.Load(), tries, now)
	} else {
		clear(w.rewrites)
		w.reportConflicts()
		jobs, later = w.eventJobsOf(now, (*note).ofThisHost)
	}
	w.mu.Unlock()
	tries.forget(jobs)
	due, next := tries.due(jobs, now)
	w.run(ctx, due, tries)
	return earlier(next, later)
}

// leaderJobs lists what the host that holds the Lease has to write, and when more is due. It is called with w.mu held.
func (w *Writer) leaderJobs(d *Desired, tries *tries, now time.Time) ([]job, time.Time) {
	services, nextService := w.serviceJobs(d, tries, now) // these go first, because traffic waits for them
	events, nextEvent := w.eventJobs(now)
	return slices.Concat(services, w.statusJobs(d, tries), events), earlier(nextService, nextEvent)
}
