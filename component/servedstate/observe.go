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

// homeKey stands for the home cluster in maps that are keyed by cluster name.
const homeKey = ""

// observer tells a served.Tracker which Kubernetes objects this edge host serves, and how healthy its watches are. The tracker compares
// that with the other edge hosts of the group, the partners. For example, if a watch stalls and misses a new Ingress, this host's checksums
// keep differing from its partners'. The tracker then asks for a new listing: a request for all objects of a cluster, with which every
// watch begins.
//
// The home is the cluster, or the directory of manifests, from which the routes come. Any further clusters are called secondaries. A run is
// one pass of the reconcile loop that has updated the proxy. Only the goroutine of Monitor.observe uses an observer.
type observer struct {
	*Monitor
	digest          digest          // computes checksums of the served objects
	lastDigestedRun *component.Sync // the last run that digest has processed
	state           served.State    // describes what the proxy serves; updated by each observation
	// listingsByCluster describes, for each cluster, the last listing whose objects have reached the proxy. The key is the cluster's name, or
	// homeKey.
	listingsByCluster map[string]kubewatch.Reading
	beats             uint64 // the last seen value of the reconcile loop's heartbeat counter
	lastBeatAt        time.Time
}

// observe updates the tracker after each run and at least once a second, until ctx ends.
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
	secondaries := o.clusters.SecondariesInUse()
	// division says how the traffic is divided among the clusters, and which one is the home. `headgate clusters` changes both.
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
		// A source is a cluster. The tracker describes sets of sources as 32-bit masks, in which the home has the lowest bit. With more than 31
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
	o.state.Cluster = homeListing.Cluster // an ID that the cluster itself supplies, unlike the configured name in state.Home
	o.state.Shares = division.SharesFingerprint
	o.state.SharesRevision = division.RecordVersion // the number of the last `headgate clusters` command that was applied
	// During a switch to another home, the listing and the run may come from different kubeconfigs. state.Cluster comes from the listing, and
	// ChosenHome from the run. So update the name only if both have the same kubeconfig, or the partners could get the new home's name with
	// the old cluster's ID.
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
		// InUse is the time at which snapshots began to come from this listing. Only a run that started after that time includes the listing.
		if r := watch.Reading(); !r.InUse.IsZero() && r.InUse.Before(run.Started) {
			o.listingsByCluster[name] = r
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
