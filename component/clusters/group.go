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

// This file keeps the record equal on all hosts. Two hosts exchange their whole records, and both keep the newer one.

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
	// Proposal means that the record is not decided yet. The host only says whether it could serve it.
	Proposal bool `json:"proposal,omitempty"`
}

type response struct {
	Record Record `json:"record"`
	// Serves is the fingerprint of what the host's proxy serves.
	Serves string `json:"serves"`
	// Troubled has each cluster that the host lists, and says whether the host has a problem with it.
	Troubled map[string]bool `json:"troubled,omitempty"`
}

func (r response) warnings(clusters []config.Cluster) []string {
	var warnings []string
	for _, c := range clusters {
		if troubled, listed := r.Troubled[c.Name]; !listed {
			warnings = append(warnings, "its configuration has no cluster "+c.Name)
		} else if troubled {
			warnings = append(warnings, "it has a problem with cluster "+c.Name+"; run `headgate clusters` there")
		}
	}
	return warnings
}

// fingerprint is equal for hosts that divide traffic alike. A cluster without traffic does not count, so hosts can add it one by one.
func fingerprint(clusters []*snapshot.Cluster) string {
	inUse := slices.DeleteFunc(slices.Clone(clusters), func(c *snapshot.Cluster) bool { return !c.InUse() && !c.Home })
	switch len(inUse) {
	case 0:
		return ""
	case 1:
		return inUse[0].Name // the home serves everything
	}
	var lines []string
	for _, c := range inUse {
		lines = append(lines, fmt.Sprint(c.Name, c.Home, c.Share, c.NamespaceShares, slices.Sorted(slices.Values(c.Namespaces))))
	}
	slices.Sort(lines)
	sum := sha256.Sum256(fmt.Append(nil, lines))
	return hex.EncodeToString(sum[:8])
}

func (m *Manager) wantedFingerprint() string {
	s := m.state.Load()
	return fingerprint(s.record.settings(s.clusters, s.record.HomeAmong(s.clusters)))
}

func (m *Manager) servedFingerprint() string {
	if run := m.served.Load(); run != nil {
		return fingerprint(run.Objects.Clusters)
	}
	if len(m.state.Load().clusters) > 0 {
		return "not synced"
	}
	return ""
}

func (m *Manager) groupHandler() http.Handler {
	return group.Handler(func(_ context.Context, in group.Message[request]) group.Message[response] {
		if in.Head.Proposal {
			return group.Message[response]{Error: m.objection(in.Head.Record)}
		}
		m.adopt(in.Head.Record)
		out := response{Record: m.Record(), Serves: m.servedFingerprint(), Troubled: map[string]bool{}}
		for _, c := range m.states() {
			out.Troubled[c.Name] = len(c.Problems) > 0
		}
		return group.Message[response]{Head: out}
	})
}

// adopt takes another host's record if it is newer.
func (m *Manager) adopt(other Record) { m.state.Adopt(&state{record: other}) }

// mergeRecord returns this host's state with the received record, if that record is newer. The rest of the state is local to each host.
func (m *Manager) mergeRecord(own, received *state) *state {
	if !received.record.replaces(own.record, own.clusters) {
		return own
	}
	m.log.Info("another host has changed the clusters", "host", received.record.Author)
	next := *own
	next.record = received.record.clone()
	next.record.welcome(next.clusters)
	return &next
}

// exchange syncs the record with the other hosts. It returns one Partner for each host, with an error if the host does not respond or
// does not divide the traffic as the record says.
func (m *Manager) exchange(ctx context.Context) []Partner {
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

// describePartner compares another host's response with this host's record and configuration.
func (m *Manager) describePartner(result group.Result[response]) Partner {
	if result.Err != nil {
		return Partner{Name: result.Host, Error: result.Err.Error()}
	}
	clusters := m.state.Load().clusters
	p := Partner{Name: result.Host, Warnings: result.Response.warnings(clusters)}
	// A host that lists no clusters serves only the home of its file.
	serves := cmp.Or(result.Response.Serves, Record{}.HomeAmong(clusters))
	if serves != m.wantedFingerprint() {
		p.Error = fmt.Sprintf("it divides the traffic differently: run `headgate clusters` on %s, and compare the two configurations",
			p.Name)
	}
	return p
}

// followGroup exchanges the record periodically, which reaches the hosts that have missed a command. Without clusters, it sleeps.
func (m *Manager) followGroup(ctx context.Context) error {
	for {
		var due <-chan time.Time
		if len(m.state.Load().clusters) > 0 {
			m.exchange(ctx)
			_ = m.state.Flush() // the status reports a record that is not saved
			due = tick.After(exchangeInterval)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-m.groupDue:
		case <-due:
		}
	}
}

// Update changes the record on all hosts of the group. change gets a copy of the newest record, and can refuse with an error. Update
// returns when all hosts serve the result, or after applyTimeout. Only this host's failure to do so is an error; Overview names the others.
func (m *Manager) Update(ctx context.Context, change func(*Record) error) error {
	m.commands.Lock()
	defer m.commands.Unlock()
	m.exchange(ctx)
	before := m.Record()
	next := before.clone()
	if err := change(&next); err != nil {
		return err
	}
	if text, err := json.Marshal(next); err != nil || len(text) > group.MaxBodyBytes {
		return api.Errorf(http.StatusConflict, "too many namespaces have shares of their own: shift all traffic, or reset some namespaces")
	}
	next.Number = group.NextVersion(before.Number, time.Now())
	next.Author = m.host.Name
	next.Forgotten = 0
	overtaken := false
	m.modify(func(s *state) bool {
		overtaken = s.record.Number != before.Number
		s.record = next
		return !overtaken
	})
	if overtaken {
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
		return !slices.ContainsFunc(m.exchange(ctx), func(p Partner) bool { return p.Error != "" }) && servedHere()
	})
	if !servedHere() {
		return api.Errorf(http.StatusServiceUnavailable, "the change is recorded, but this host does not serve it yet: see `headgate status`")
	}
	return nil
}
