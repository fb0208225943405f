package clusters

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	"headgate/api"
	"headgate/config"
	"headgate/gateway/snapshot"
	"headgate/group"
	"headgate/group/gossip"
	"headgate/internal/tick"
)

// This file replicates the Record among the gateway hosts of a group. Two hosts exchange their whole records, and both keep the newer
// record.
//
// A host "serves" a record once its proxy divides the traffic as the record says. To check that, hosts compare "fingerprints", which are
// short summaries of the traffic shares.

const (
	recordTopic gossip.Topic = "clusters"

	// wholeGroup takes the place of a host name in a report if the hosts cannot be listed.
	wholeGroup = "(group)"

	exchangeInterval = 2 * time.Second
	exchangeTimeout  = 3 * time.Second
	// applyTimeout is how long a command waits until all hosts serve its change.
	applyTimeout = 15 * time.Second
)

type request struct {
	Record Record `json:"record"`
	// DryRun means that the receiver does not adopt the record, but only reports whether it could serve it.
	DryRun bool `json:"proposal,omitempty"`
}

type response struct {
	Record Record `json:"record"`
	// ServedFingerprint is the fingerprint of the traffic shares that the host's proxy currently uses.
	ServedFingerprint string `json:"serves"`
	// HasProblemByCluster has an entry for each cluster in the host's configuration, which is true if the host has a
	// problem with that cluster.
	HasProblemByCluster map[string]bool `json:"troubled,omitempty"`
}

func (r response) warnings(clusters []config.Cluster) []string {
	var warnings []string
	for _, c := range clusters {
		if hasProblem, listed := r.HasProblemByCluster[c.Name]; !listed {
			warnings = append(warnings, "its configuration has no cluster "+c.Name)
		} else if hasProblem {
			warnings = append(warnings, "it has a problem with cluster "+c.Name+"; run `headgate clusters` there")
		}
	}
	return warnings
}

// fingerprint returns a value that is equal on hosts that divide the traffic in the same way. It is a hash, or just the name of the home
// cluster if that gets all the traffic.
//
// It covers the home and the clusters that are in use. It ignores all others, so that a new cluster can be added to one host at a time.
func fingerprint(clusters []*snapshot.Cluster) string {
	relevant := slices.DeleteFunc(slices.Clone(clusters), func(c *snapshot.Cluster) bool { return !c.InUse() && !c.Home })
	switch len(relevant) {
	case 0:
		return ""
	case 1:
		return relevant[0].Name
	}
	var lines []string
	for _, c := range relevant {
		lines = append(lines, fmt.Sprint(c.Name, c.Home, c.Share, c.NamespaceShares, slices.Sorted(slices.Values(c.Namespaces))))
	}
	slices.Sort(lines)
	sum := sha256.Sum256(fmt.Append(nil, lines))
	return hex.EncodeToString(sum[:8])
}

func (m *Manager) wantedFingerprint() string {
	s := m.state.Load()
	return fingerprint(s.record.effectiveClusters(s.clusters, s.record.HomeAmong(s.clusters)))
}

func (m *Manager) servedFingerprint() string {
	if run := m.lastSync.Load(); run != nil {
		return fingerprint(run.Objects.Clusters)
	}
	if len(m.state.Load().clusters) > 0 {
		return "not synced" // differs from every real fingerprint
	}
	return ""
}

func (m *Manager) groupHandler() http.Handler {
	return group.Handler(func(_ context.Context, in group.Message[request]) group.Message[response] {
		if in.Head.DryRun {
			return group.Message[response]{Error: m.whyCannotApply(in.Head.Record)}
		}
		m.adopt(in.Head.Record)
		out := response{Record: m.Record(), ServedFingerprint: m.servedFingerprint(), HasProblemByCluster: map[string]bool{}}
		for _, c := range m.clusterStatuses() {
			out.HasProblemByCluster[c.Name] = len(c.Problems) > 0
		}
		return group.Message[response]{Head: out}
	})
}

func (m *Manager) adopt(other Record) { m.state.Adopt(&state{record: other}) }

func (m *Manager) mergeRecord(local, received *state) *state {
	if !received.record.supersedes(local.record, local.clusters) {
		return local
	}
	m.log.Info("another host has changed the clusters", "host", received.record.Author)
	next := *local
	next.record = received.record.clone()
	next.record.addNewClusters(next.clusters)
	return &next
}

func (m *Manager) exchangeRecord(ctx context.Context) []Partner {
	results, err := group.Sync(ctx, m.state, group.SyncProtocol[state, response]{
		Channel:         m.channel,
		Announce:        group.NewCall[response](m.channel, request{Record: m.Record()}),
		AnnounceTimeout: exchangeTimeout,
		Fetch: func(_ context.Context, _ string, r response) (*state, error) {
			return &state{record: r.Record}, nil // every response contains the whole record
		},
	})
	if err != nil {
		return []Partner{{Name: wholeGroup, Error: err.Error()}}
	}
	partners := make([]Partner, len(results))
	for i, result := range results {
		partners[i] = m.describePartner(result)
	}
	return partners
}

func (m *Manager) describePartner(result group.Result[response]) Partner {
	if result.Err != nil {
		return Partner{Name: result.Host, Error: result.Err.Error()}
	}
	clusters := m.state.Load().clusters
	p := Partner{Name: result.Host, Warnings: result.Response.warnings(clusters)}
	// A host whose configuration lists no clusters reports the fingerprint "". Assume that its only cluster is the home of our own
	// configuration, such as blue. The fingerprint of a single cluster is its name, so compare "blue" in place of "".
	configuredHome := Record{}.HomeAmong(clusters) // an empty record leaves the choice to the configuration
	partnerFingerprint := cmp.Or(result.Response.ServedFingerprint, configuredHome)
	if partnerFingerprint != m.wantedFingerprint() {
		p.Error = fmt.Sprintf("it divides the traffic differently: run `headgate clusters` on %s, and compare the two configurations",
			p.Name)
	}
	return p
}

// followGroup exchanges the record periodically, so that a host that has missed a command catches up.
func (m *Manager) followGroup(ctx context.Context) error {
	for {
		var due <-chan time.Time
		if len(m.state.Load().clusters) > 0 {
			m.exchangeRecord(ctx)
			_ = m.state.Flush() // retries a failed save of the record; the status reports if it is still not saved
			due = tick.After(exchangeInterval)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-m.exchangeNow:
		case <-due:
		}
	}
}

// Update changes the record on all hosts of the group. change edits a copy of the newest record, and can abort with an error. Update
// returns when all hosts serve the result, or after applyTimeout. A timeout is an error only if this host does not serve the result;
// Overview shows which other hosts lag behind.
func (m *Manager) Update(ctx context.Context, change func(*Record) error) error {
	m.updateMu.Lock()
	defer m.updateMu.Unlock()
	// Fetch the newest record first, so that the change builds on it.
	m.exchangeRecord(ctx)
	before := m.Record()
	next := before.clone()
	if err := change(&next); err != nil {
		return err
	}
	if text, err := json.Marshal(next); err != nil || len(text) > group.MaxBodyBytes { // the record must fit into one message
		return api.Errorf(http.StatusConflict, "too many namespaces have their own traffic shares: shift all traffic, or reset some namespaces")
	}
	next.Version = group.NextVersion(before.Version, time.Now())
	next.Author = m.host.Name
	// Within one version, a host counts how many clusters it has dropped from its copy of the record. A new version has dropped none yet.
	next.ForgottenClusters = 0
	changedConcurrently := false
	m.modifyState(func(s *state) bool {
		changedConcurrently = s.record.Version != before.Version
		s.record = next
		return !changedConcurrently
	})
	if changedConcurrently {
		return api.Errorf(http.StatusConflict, "host %s has changed the clusters just now: see `headgate clusters`, and try again",
			m.Record().Author)
	}
	return m.awaitServed(ctx)
}

func (m *Manager) awaitServed(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, applyTimeout)
	defer cancel()
	servedHere := func() bool { return m.servedFingerprint() == m.wantedFingerprint() }
	await(ctx, func() bool {
		partners := m.exchangeRecord(ctx)
		anyPartnerLags := slices.ContainsFunc(partners, func(p Partner) bool { return p.Error != "" })
		return !anyPartnerLags && servedHere()
	})
	if !servedHere() {
		return api.Errorf(http.StatusServiceUnavailable, "the change is recorded, but this host does not serve it yet: see `headgate status`")
	}
	return nil
}
