package publish

import (
	"log/slog"
	"slices"
	"time"

	"headgate/config"
	"headgate/internal/health"
	"headgate/sync/status/kubestatus"
	"headgate/vip/fitness"
)

// tracker turns the views of the group into the states of the addresses in publish.hosts.
type tracker struct {
	self string
	log  *slog.Logger
	// knownNames are the configured names that a member has had. The VIP process forgets a dead host when it restarts, and could not tell
	// it from a misspelled name. The slice is replaced, never changed.
	knownNames []string
	verdicts   map[string]verdict // by address
}

type verdict struct {
	// isKnown is false if a host of the address has never been a member.
	isKnown, isUnwanted bool
	since               time.Time
	isSettled           bool
}

// members is nil while the state of the hosts is unknown. The statuses then stay as they are.
func (t *tracker) observe(
	now time.Time, entries []config.HostAddress, members fitness.Group,
) (states map[string]kubestatus.HostAddress, warnings health.List) {
	members = t.withKnownHosts(members, entries)
	previous := t.verdicts
	t.verdicts, states = map[string]verdict{}, map[string]kubestatus.HostAddress{}
	for _, entry := range entries {
		next, isDrained := judge(entry.Address, entries, members)
		last, existed := previous[entry.Address]
		if next.since = now; existed && last.isKnown == next.isKnown && last.isUnwanted == next.isUnwanted {
			next.since = last.since
		}
		hasLasted := now.Sub(next.since) >= fitness.SettleTime
		next.isSettled = next.isKnown && (hasLasted || isDrained) // An administrator's drain needs no confirmation.
		if _, isListedTwice := states[entry.Address]; !isListedTwice && next.isSettled && !last.isSettled {
			t.log.Info("the state of a host's address has settled", "host", entry.Host, "address", entry.Address, "published", !next.isUnwanted)
		}
		if members != nil && hasLasted && !slices.Contains(t.knownNames, entry.Host) {
			warnings.Add(health.UnknownHostName, "publish.hosts names %s, but no member has ever had that name, so %s is never withdrawn: "+
				"write the name that 'headgate gossip status' shows, or start that host", entry.Host, entry.Address)
		}
		state := kubestatus.HostAddress{IsUnwanted: next.isUnwanted, IsSettled: next.isSettled}
		if entry.Host != t.self && slices.Contains(t.knownNames, entry.Host) {
			state.Host = entry.Host
		}
		t.verdicts[entry.Address], states[entry.Address] = next, state
	}
	return states, warnings
}

// withKnownHosts learns the names of the members, and adds the hosts that have been members before.
func (t *tracker) withKnownHosts(members fitness.Group, entries []config.HostAddress) fitness.Group {
	if members == nil {
		return nil
	}
	var known []string
	for _, entry := range entries {
		isMember := slices.ContainsFunc(members, func(h fitness.Host) bool { return h.Name == entry.Host })
		if slices.Contains(known, entry.Host) || !isMember && !slices.Contains(t.knownNames, entry.Host) {
			continue
		}
		known = append(known, entry.Host)
		if !isMember {
			members = append(slices.Clip(members), fitness.Host{Name: entry.Host})
		}
	}
	t.knownNames = known
	return members
}

// Several hosts may be behind one address. It is unwanted only if all of them are.
func judge(address string, entries []config.HostAddress, members fitness.Group) (v verdict, isDrained bool) {
	v, isDrained = verdict{isKnown: true, isUnwanted: true}, true
	for _, entry := range entries {
		if entry.Address != address {
			continue
		}
		at := slices.IndexFunc(members, func(h fitness.Host) bool { return h.Name == entry.Host })
		if at < 0 {
			return verdict{}, false
		}
		v.isUnwanted = v.isUnwanted && !members.Wants(members[at])
		isDrained = isDrained && members[at].Drained
	}
	return v, isDrained && v.isUnwanted
}
