package gossip

import (
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

// Kind is the type of a fault in the gossip between this edge host and another one, the peer.
type Kind string

// The kinds of conditions.
const (
	// Unreachable means that this host cannot connect to a configured peer.
	Unreachable Kind = "Unreachable"
	// Unresolved means that the DNS name of a configured peer has no address.
	Unresolved Kind = "Unresolved"
	// WrongKey means that the peer has a different secret.
	WrongKey Kind = "WrongKey"
	// RetiredKey means that one of the two hosts missed a key rotation, and its key is no longer accepted.
	RetiredKey Kind = "RetiredKey"
	// BehindKey means that the peer uses an old key that is still accepted, and has not fetched the new key yet.
	BehindKey Kind = "BehindKey"
	// OtherCluster means that the peer belongs to a group of edge hosts with a different name.
	OtherCluster Kind = "OtherCluster"
	// NameClash means that two hosts have the same name.
	NameClash Kind = "NameClash"
	// UDPBlocked means that the peer responds over TCP, but not over UDP.
	UDPBlocked Kind = "UDPBlocked"
	// JoinFailed means that the peer is reachable, but joining it failed.
	JoinFailed Kind = "JoinFailed"
)

// Condition is a fault that is still going on.
type Condition struct {
	Kind Kind `json:"kind"`
	// Peer is normally an address. For Unresolved it is the configured DNS name, and for UDPBlocked it is the name of the other host.
	Peer    string    `json:"peer"`
	Message string    `json:"message"`
	Since   time.Time `json:"since"`
	Last    time.Time `json:"last"`
	Count   uint64    `json:"count"`
}

const (
	// maxConditions limits the memory that packets with forged source addresses can use up.
	maxConditions = 32
	// conditionLogInterval is the minimum time between two log lines about a condition whose message keeps changing.
	conditionLogInterval = time.Minute
	// conditionTTL is how long a condition remains after the fault was last seen.
	conditionTTL = time.Minute
)

type conditionKey struct {
	kind Kind
	peer string
}

// udpProbesToConfirm is how many UDP probes must fail in a row, because single datagrams get lost on any WAN.
const udpProbesToConfirm = 4

func (c *trackedCondition) isConfirmed() bool {
	return c.Kind != UDPBlocked || c.Count >= udpProbesToConfirm
}

type conditionTracker struct {
	log *slog.Logger

	mu     sync.Mutex // guards the fields below
	active map[conditionKey]*trackedCondition
	counts map[Kind]uint64
}

type trackedCondition struct {
	Condition
	lastLoggedAt time.Time
}

func newConditionTracker(log *slog.Logger) *conditionTracker {
	return &conditionTracker{log: log, active: map[conditionKey]*trackedCondition{}, counts: map[Kind]uint64{}}
}

func (c *conditionTracker) record(k Kind, peer, message string) {
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	key := conditionKey{k, peer}
	tracked := c.active[key]
	if tracked == nil {
		if len(c.active) >= maxConditions {
			c.counts[k]++
			return
		}
		tracked = &trackedCondition{Condition: Condition{Kind: k, Peer: peer, Since: now}}
		c.active[key] = tracked
	}
	tracked.Last = now
	tracked.Count++
	if !tracked.isConfirmed() {
		return
	}
	c.counts[k]++
	mayLog := tracked.lastLoggedAt.IsZero() || now.Sub(tracked.lastLoggedAt) >= conditionLogInterval
	if mayLog && tracked.Message != message {
		tracked.lastLoggedAt = now
		c.log.Warn("gossip problem", "condition", string(k), "peer", peer, "message", message)
	}
	tracked.Message = message
}

func (c *conditionTracker) clear(peer string, kinds ...Kind) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, k := range kinds {
		c.drop(conditionKey{k, peer})
	}
}

func (c *conditionTracker) expire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, tracked := range c.active {
		if time.Since(tracked.Last) > conditionTTL {
			c.drop(key)
		}
	}
}

// The caller must hold c.mu.
func (c *conditionTracker) drop(key conditionKey) {
	tracked := c.active[key]
	delete(c.active, key)
	if tracked != nil && tracked.isConfirmed() {
		c.log.Info("gossip problem resolved", "condition", string(key.kind), "peer", key.peer,
			"took", time.Since(tracked.Since).Round(time.Millisecond))
	}
}

func (c *conditionTracker) list() []Condition {
	c.mu.Lock()
	defer c.mu.Unlock()
	list := make([]Condition, 0, len(c.active))
	now := time.Now()
	for _, tracked := range c.active {
		if !tracked.isConfirmed() {
			continue
		}
		reported := tracked.Condition
		// Recompute the times from the monotonic clock, so that they stay correct if the wall clock was set in the meantime.
		age := now.Sub(tracked.Since)
		quietFor := now.Sub(tracked.Last)
		reported.Since = now.Add(-age)
		reported.Last = now.Add(-quietFor)
		list = append(list, reported)
	}
	slices.SortFunc(list, func(a, b Condition) int {
		return strings.Compare(string(a.Kind)+" "+a.Peer, string(b.Kind)+" "+b.Peer)
	})
	return list
}

func (c *conditionTracker) countsByKind() map[Kind]uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.counts)
}
