package servedstate

import (
	"context"
	"slices"
	"time"

	"headgate/component"
	"headgate/gateway/snapshot"
	"headgate/internal/tick"
	"headgate/sync/source/kubewatch"
	"headgate/vip/served"
)

// busyAfter is how long the reconcile loop's heartbeat counter must stand still for the loop to count as busy with a slow build. An
// idle loop increments the counter once a second.
const busyAfter = 1500 * time.Millisecond

// homeKey stands for the home in maps that are keyed by cluster name. The home is the cluster, or the folder of manifests, from which the
// routes come.
const homeKey = ""

// observer tells a served.Tracker which Kubernetes objects this edge host serves, and how healthy its watches are. The tracker compares
// that with the reports of the other hosts of the group (the partners).
//
// For example, a watch stalls and misses a new Ingress. This host's checksums then keep differing from its partners'. So the tracker asks
// for a new listing, which means to request all objects of the cluster again.
//
// Only the goroutine of Monitor.observe uses an observer.
type observer struct {
	*Monitor
	digest          digest          // computes checksums of the served objects
	lastDigestedRun *component.Sync // the last pass of the reconcile loop that digest has processed
	state           served.State    // describes what the proxy serves; updated by each observation
	// listingsByCluster describes, for each cluster, the last listing whose objects have reached the proxy. The key is the cluster's name, or
	// homeKey.
	listingsByCluster map[string]kubewatch.Reading
	beats             uint64 // the last seen value of the reconcile loop's heartbeat counter
	lastBeatAt        time.Time
}

// observe updates the tracker at least once a second, until ctx ends. It also does so after each run, which is a pass of the reconcile loop
// that has updated the proxy.
func (monitor *Monitor) observe(ctx context.Context) error {
	o := observer{
		Monitor: monitor, digest: digest{fromManifests: monitor.daemon.Watch == nil}, listingsByCluster: map[string]kubewatch.Reading{},
	}
	if o.digest.fromManifests { // the routes come from manifest files, which count as listed from the start
		o.listingsByCluster[homeKey] = kubewatch.Reading{Began: time.Now()}
	}
	for {
		if monitor.host.InGroup() {
			o.step()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-monitor.synced:
		case <-tick.After(time.Second):
		}
	}
}

// step passes one observation to the tracker. If the tracker suspects a stalled watch, it lists all clusters again.
func (o *observer) step() {
	run := o.lastRun.Load()
	observation := o.observation(run)
	listAgain := false
	o.withTracker(func(t *served.Tracker, now time.Time) {
		t.Observe(now, observation)
		o.hasObservedRun = run != nil
		listAgain = t.StartListing(now)
	})
	if !listAgain {
		return
	}
	if o.daemon.Watch != nil {
		o.log.Info("the state of this host keeps differing from a partner's: listing the cluster again")
		o.daemon.Watch.Reconnect() // restarts the watch, which begins with a new listing
	} else if !o.daemon.IsHomeFailing() && o.host.LoopStatus().Err == nil {
		// The routes come from manifest files. Readable files are always up to date, so count them as just listed.
		o.listingsByCluster[homeKey] = kubewatch.Reading{Began: time.Now()}
	}
	for _, other := range o.clusters.SecondariesInUse() {
		other.Watch.Reconnect()
	}
}

// observation describes the health of each cluster's watch and, once the home has been read, the state that the proxy serves.
func (o *observer) observation(run *component.Sync) served.Observation {
	if beats := o.daemon.LoopHeartbeats(); beats != o.beats {
		o.beats = beats
		o.lastBeatAt = time.Now()
	}
	homeListing := o.appliedListing(homeKey, o.daemon.Watch, run)
	secondaries := o.clusters.SecondariesInUse() // the clusters other than the home
	// division says which share of the traffic each cluster gets, and which cluster is the home. `headgate clusters` changes both.
	division := o.clusters.Division(run)
	result := served.Observation{
		Sources: []served.Source{{Bit: served.MainSourceBit, Failing: o.daemon.IsHomeFailing(), ListedAt: homeListing.Began}},
		// If all objects come from local files, listing them again costs nothing.
		SourceIsLocal:   o.digest.fromManifests && len(secondaries) == 0,
		LossGuardActive: o.daemon.IsHoldingDeletions(), // a suspicious mass deletion is being held back
		Busy:            time.Since(o.lastBeatAt) > busyAfter,
		// While `headgate clusters home` moves the group to another home, the tracker tolerates that the hosts read different clusters. A host
		// whose kubeconfig does not work is not making that move, so it gets no such tolerance.
		ChangingHome: division.ChangingHome && o.daemon.Watch != nil && o.daemon.Watch.Health().KubeconfigError == "",
	}
	var secondaryNames []string
	for i, other := range secondaries {
		listed := o.appliedListing(other.Name, other.Watch, run).Began
		// The tracker calls each cluster a source, and identifies it by one bit of a 32-bit mask. The home has the lowest bit. With more than 31
		// secondaries, several share a bit.
		const bitsForOtherClusters = 31
		bitIndex := 1 + i%bitsForOtherClusters
		result.Sources = append(result.Sources, served.Source{Bit: served.MainSourceBit << bitIndex, Failing: other.Failing, ListedAt: listed})
		result.LossGuardActive = result.LossGuardActive || other.Holding // Holding: deletions in that cluster are being held back
		secondaryNames = append(secondaryNames, other.Name)
	}
	if run == nil || homeListing.Began.IsZero() { // the proxy still serves saved data, because this process has not read the home yet
		return result
	}
	o.updateChecksums(run)
	o.state.Scope = o.comparisonScope(homeListing, secondaryNames)
	o.state.Cluster = homeListing.Cluster // identifies the home by the UID of its Service default/kubernetes
	o.state.Shares = division.SharesFingerprint
	o.state.SharesRevision = division.RecordVersion // the number of the last `headgate clusters` command that was applied
	// state.Home is the name of the home, and must describe the same cluster as the UID in state.Cluster. The name comes from the run, and the
	// UID from the listing. During a switch to another home, one of the two can be ahead of the other. So update the name only when both have
	// used the same kubeconfig.
	if homeListing.Kubeconfig == run.Objects.Kubeconfig {
		o.state.Home = division.ChosenHome
	}
	result.State = new(o.state)
	return result
}

// comparisonScope hashes everything that decides which objects this host reads. Two hosts can only compare their checksums if this
// value is equal. For example, hosts that watch different namespaces always have different checksums.
func (o *observer) comparisonScope(homeListing kubewatch.Reading, secondaryNames []string) uint32 {
	c := &o.host.Config
	namespaces := slices.Sorted(slices.Values(c.Namespaces))
	readsGateways := slices.Contains(c.Features(), snapshot.GatewayClasses)
	sum := hash(o.host.Version, o.digest.fromManifests, homeListing.Cluster, namespaces, readsGateways, secondaryNames)
	return max(1, sum) // 0 is reserved for "unknown".
}

// appliedListing returns a cluster's latest listing that has reached the proxy, and remembers it. While a newer listing is still on its way
// to the proxy, the result is the remembered one.
func (o *observer) appliedListing(name string, watch *kubewatch.Source, run *component.Sync) kubewatch.Reading {
	if watch != nil && run != nil {
		// InUse is the time at which the listing's objects became available to the reconcile loop. A run that started earlier lacks them.
		if listing := watch.Reading(); !listing.InUse.IsZero() && listing.InUse.Before(run.Started) {
			o.listingsByCluster[name] = listing
		}
	}
	return o.listingsByCluster[name]
}

// updateChecksums updates the checksums and the number of routes, once per run.
func (o *observer) updateChecksums(run *component.Sync) {
	if run == o.lastDigestedRun {
		return
	}
	o.lastDigestedRun = run
	sums := o.digest.update(run.Objects)
	if o.state.Sums == nil || sums != *o.state.Sums {
		o.state.Sums = &sums
	}
	routes := len(run.Result.Model.Streams) // Each forwarded TCP or UDP port counts as a route too.
	for _, host := range run.Result.Model.Hosts {
		routes += len(host.Routes)
	}
	o.state.Routes = uint32(routes)
}
