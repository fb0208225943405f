package proxyupdate

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net/http"
	"sync/atomic"
	"time"

	"headgate/group"
	"headgate/group/gossip"
)

// Hosts of other releases use the same topic, so the name must not change.
const turnTopic gossip.Topic = "proxy-update"

const (
	// maxTurn ends the turn of a host whose switch to the updated nginx hangs. Only the host that has the "turn" may switch.
	maxTurn = 3 * time.Minute
	// settleTime extends a turn after the switch, so that the new proxy serves for a while before the next host follows.
	settleTime = 10 * time.Second
	// maxSilence is how long a host that does not respond can delay the switch.
	maxSilence = 2 * time.Minute
	// askTimeout limits the wait for a response, such as that of another host.
	askTimeout = 5 * time.Second
	// maxJitter limits a random pause before a claim. Without it, two hosts could claim the turn together and withdraw again and again.
	maxJitter = time.Second
)

// turns keeps the gateway hosts of a group from switching to an updated nginx at the same moment. A host first claims the turn, and
// then asks the others whether they have claimed it too. If two hosts claim it at once, at least one sees the other's claim and
// withdraws.
type turns struct {
	channel      group.Channel
	claimedUntil atomic.Pointer[time.Time]
	silentSince  time.Time // zero while all hosts respond
}

type turnResponse struct {
	Claimed bool `json:"claimed"`
}

// handler tells another host whether this host currently claims the turn. The field Head of a group.Message is its JSON payload.
func (t *turns) handler() http.Handler {
	return group.Handler(func(context.Context, group.Message[struct{}]) group.Message[turnResponse] {
		until := t.claimedUntil.Load()
		return group.Message[turnResponse]{Head: turnResponse{Claimed: until != nil && time.Now().Before(*until)}}
	})
}

// take tries to get the turn. If it returns "", this host may switch to the updated nginx, and the caller must call release afterwards.
// Otherwise it returns a message that says what this host waits for.
func (t *turns) take(ctx context.Context) (obstacle string) {
	listCtx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	members, listErr := t.channel.Members(listCtx) // the other hosts that are alive
	if len(members) > 0 {
		select {
		case <-ctx.Done():
		case <-time.After(rand.N(maxJitter)):
		}
	}
	// The hosts are asked twice: before and after this host claims the turn. Only the second poll is needed for safety. The first poll finds
	// the "silent" hosts, which do not respond. Waiting for those is slow, and a claim would block the other hosts for all that time.
	beforeClaim := t.poll(ctx, members)
	if listErr != nil { // a failure to list the hosts counts like a silent host
		beforeClaim.silenceMessage = listErr.Error()
	}
	// Record when the silence began. Once it has lasted for maxSilence, this host goes ahead without the silent hosts.
	if beforeClaim.silenceMessage == "" {
		t.resetSilenceTimer()
	} else if t.silentSince.IsZero() {
		t.silentSince = time.Now()
	}
	if beforeClaim.claimMessage != "" {
		return beforeClaim.claimMessage
	}
	if beforeClaim.silenceMessage != "" && time.Since(t.silentSince) < maxSilence {
		return "waiting for up to two minutes, because " + beforeClaim.silenceMessage
	}
	// Claim the turn, and ask the responsive hosts again. If one of them has claimed it too, or has stopped responding, withdraw by restoring
	// the previous value.
	turnEnd := time.Now().Add(maxTurn)
	previousTurnEnd := t.claimedUntil.Swap(&turnEnd)
	afterClaim := t.poll(ctx, beforeClaim.responsive)
	obstacle = cmp.Or(afterClaim.claimMessage, afterClaim.silenceMessage)
	if obstacle != "" {
		t.claimedUntil.Store(previousTurnEnd)
	}
	return obstacle
}

// release ends this host's turn after settleTime.
func (t *turns) release() {
	turnEnd := time.Now().Add(settleTime)
	t.claimedUntil.Store(&turnEnd)
}

// resetSilenceTimer forgets that a host was silent, so that the next silence can again delay the switch for the whole maxSilence.
func (t *turns) resetSilenceTimer() { t.silentSince = time.Time{} }

// pollResult is the result of asking other hosts for their claims.
type pollResult struct {
	responsive     []string // the hosts that responded without a claim
	claimMessage   string   // names a host that has the turn; "" if there is none
	silenceMessage string   // names a host that did not respond; "" if there is none
}

func (t *turns) poll(ctx context.Context, hosts []string) pollResult {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var r pollResult
	for _, result := range group.CallHosts(ctx, hosts, group.NewCall[turnResponse](t.channel, struct{}{})) {
		switch {
		case result.Unsupported(): // the host's release is too old to take part
		case result.Err != nil:
			r.silenceMessage = result.Host + " does not respond"
		case result.Response.Claimed:
			r.claimMessage = "waiting until " + result.Host + " has replaced its nginx"
		default:
			r.responsive = append(r.responsive, result.Host)
		}
	}
	return r
}
