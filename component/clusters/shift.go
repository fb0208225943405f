package clusters

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/validation"

	"headgate/api"
	"headgate/config"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/group"
)

// allTraffic is 100 percent. A shift stores percentages as cluster weights, so this is also the largest weight.
const allTraffic = config.MaxClusterWeight

// Shift changes the Kubernetes clusters' shares of the traffic on all gateway hosts of the group.
//
// Unless the shift is forced, every host first checks that no Service would lose all its endpoints.
func (m *Manager) Shift(ctx context.Context, shift Shift) (Overview, error) {
	err := m.Update(ctx, func(r *Record) error {
		if err := shift.applyTo(r, m.state.Load().clusters); err != nil {
			return api.Errorf(http.StatusBadRequest, "%v", err)
		}
		if shift.Force {
			return nil
		}
		why := cmp.Or(m.whyNamespaceIsUnknown(shift), m.whyCannotApply(*r), m.whyPartnersCannotApply(ctx, *r))
		if why != "" {
			return api.Errorf(http.StatusConflict, "nothing was shifted (--force shifts anyway): %s", why)
		}
		return nil
	})
	if err != nil {
		return Overview{}, err
	}
	return m.Overview(ctx), nil
}

func (s Shift) applyTo(r *Record, clusters []config.Cluster) error {
	home := r.HomeAmong(clusters)
	if err := s.validate(r.effectiveClusters(clusters, home)); err != nil {
		return err
	}
	var shares Shares // stays nil for a reset, so that the weights of the configuration file apply again
	if !s.Reset {
		var err error
		if shares, err = s.divide(r.sharesIn(s.Namespace, clusters)); err != nil {
			return err
		}
	}
	switch {
	case s.Namespace == "":
		r.Shares = shares
		r.NamespaceShares = nil
	case s.Reset:
		delete(r.NamespaceShares, s.Namespace)
	default:
		r.NamespaceShares[s.Namespace] = shares
	}
	// LastShiftAt is zero if no shift remains in effect.
	r.LastShiftAt = time.Time{}
	if len(r.Shares)+len(r.NamespaceShares) > 0 {
		r.LastShiftAt = time.Now()
	}
	return nil
}

func (s Shift) validate(clusters []*snapshot.Cluster) error {
	named := slices.Concat(slices.Sorted(maps.Keys(s.Percent)), s.Standby)
	hasNewShares := len(named) > 0
	switch {
	case len(clusters) < 2:
		return errors.New("there is only one cluster: add another one under clusters in the configuration, and run `headgate reload`")
	case s.Reset && hasNewShares, !s.Reset && !hasNewShares:
		return errors.New("give either new shares, such as green=10, or --reset")
	case s.Namespace != "" && len(validation.IsDNS1123Label(s.Namespace)) > 0:
		return fmt.Errorf("%q is not the name of a namespace", s.Namespace)
	}
	var known []string
	for _, c := range clusters {
		known = append(known, c.Name)
	}
	for i, name := range named {
		at := slices.Index(known, name)
		percent, hasPercent := s.Percent[name]
		isStandby := !hasPercent
		mayGetTraffic := percent > 0 || isStandby
		isRepeated := slices.Index(named, name) < i
		switch {
		case at < 0:
			return fmt.Errorf("there is no cluster %q: the clusters are %s", name, strings.Join(known, ", "))
		case isRepeated:
			return fmt.Errorf("cluster %s is named twice: give it one share", name)
		case percent < 0 || percent > allTraffic:
			return fmt.Errorf("%s=%d is out of range: write a percentage from 0 to 100", name, percent)
		case s.Namespace != "" && mayGetTraffic && !clusters[at].Covers(s.Namespace):
			return fmt.Errorf("cluster %s may not serve namespace %s: add it to the cluster's namespaces in the configuration", name, s.Namespace)
		}
	}
	return nil
}

// A cluster without a weight gets no traffic unless the shift names it, because it may not be fully set up yet.
func (s Shift) divide(before Shares) (Shares, error) {
	shares := maps.Clone(before)
	remainingPercent := allTraffic
	weightOfOthers := 0
	var others []string
	for _, name := range slices.Sorted(maps.Keys(before)) {
		percent, hasPercent := s.Percent[name]
		switch {
		case hasPercent:
			shares[name] = weighted(percent)
			remainingPercent -= percent
		case slices.Contains(s.Standby, name):
			shares[name] = snapshot.Share{Standby: true}
		case before[name].Weight > 0:
			others = append(others, name)
			weightOfOthers += int(before[name].Weight)
		}
	}
	if remainingPercent < 0 {
		return nil, fmt.Errorf("the shares add up to %d%%: write at most 100", allTraffic-remainingPercent)
	}
	if remainingPercent > 0 && len(others) == 0 {
		return nil, fmt.Errorf("no other cluster has a weight to take the remaining %d%%: write shares that add up to 100", remainingPercent)
	}
	if remainingPercent > 0 && remainingPercent < len(others) {
		return nil, fmt.Errorf("the remaining %d%% cannot be divided among %s: leave 1%% for each, or write %s=0",
			remainingPercent, strings.Join(others, ", "), others[0])
	}
	// Each cluster takes its proportion of the percentage that is still unassigned, so the last cluster gets the rounding remainder.
	for i, name := range others {
		part := remainingPercent * int(before[name].Weight) / weightOfOthers
		if remainingPercent > 0 {
			// Every cluster must keep at least 1%, because a cluster with 0 is not even used for failover.
			reservedForLaterClusters := len(others) - 1 - i
			part = min(max(part, 1), remainingPercent-reservedForLaterClusters)
		}
		shares[name] = weighted(part)
		remainingPercent -= part
		weightOfOthers -= int(before[name].Weight)
	}
	return shares, nil
}

func weighted(percent int) snapshot.Share {
	return snapshot.Share{Weight: uint16(percent)} // Shift.validate allows only 0 to 100
}

// Without this check, a shift with a misspelled namespace would seem to succeed.
func (m *Manager) whyNamespaceIsUnknown(shift Shift) string {
	if shift.Namespace == "" || shift.Reset {
		return ""
	}
	lastSync := m.lastSync.Load()
	inNamespace := func(b *reach.Backend) bool { return b.Service.Namespace == shift.Namespace }
	if lastSync == nil || lastSync.Result.Backends.ContainsFunc(inNamespace) {
		return ""
	}
	return "no Service of namespace " + shift.Namespace + " is served"
}

func (m *Manager) whyCannotApply(r Record) string {
	clusters := m.state.Load().clusters
	for _, name := range r.clustersWithShare() {
		if !isListed(clusters, name) {
			return "its configuration has no cluster " + name + " (add it, and run `headgate reload`)"
		}
	}
	lastSync := m.lastSync.Load()
	switch {
	case len(clusters) == 0:
		return ""
	case lastSync == nil:
		return "the daemon has not completed a sync run with the clusters yet (see `headgate status`)"
	}
	proposed := r.effectiveClusters(clusters, m.Home())
	if lost := newCoverage(lastSync).servicesBrokenBy(proposed); len(lost) > 0 {
		return "these Services would lose all their endpoints: " + firstFew(lost)
	}
	return ""
}

func firstFew(names []string) string {
	const maxNames = 5
	if len(names) > maxNames {
		return fmt.Sprintf("%s, and %d more", strings.Join(names[:maxNames], ", "), len(names)-maxNames)
	}
	return strings.Join(names, ", ")
}

// The other hosts' result can differ, for example if a firewall blocks one of them from the new cluster.
func (m *Manager) whyPartnersCannotApply(ctx context.Context, r Record) string {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	call := group.NewCall[response](m.channel, request{Record: r, DryRun: true})
	results, err := group.CallAll(ctx, m.channel, call)
	if err != nil {
		results = []group.Result[response]{{Host: wholeGroup, Err: err}}
	}
	for _, result := range results {
		if result.Err != nil {
			return fmt.Sprintf("host %s cannot apply the change: %v", result.Host, result.Err)
		}
	}
	return ""
}
