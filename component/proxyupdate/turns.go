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

func (t *turns) handler() http.Handler {
	return group.Handler(func(context.Context, group.Message[struct{}]) group.Message[turnResponse] {
		until := t.claimedUntil.Load()
		return group.Message[turnResponse]{Head: turnResponse{Claimed: until != nil && time.Now().Before(*until)}}
	})
}

// If take finds no obstacle, this host has the turn, and the caller must call release afterwards.
func (t *turns) take(ctx context.Context) (obstacle string) {
	listCtx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	members, listErr := t.channel.Members(listCtx)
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
	turnEnd := time.Now().Add(maxTurn)
	previousTurnEnd := t.claimedUntil.Swap(&turnEnd)
	afterClaim := t.poll(ctx, beforeClaim.responsive)
	obstacle = cmp.Or(afterClaim.claimMessage, afterClaim.silenceMessage)
	if obstacle != "" {
		t.claimedUntil.Store(previousTurnEnd)
	}
	return obstacle
}

func (t *turns) release() {
	turnEnd := time.Now().Add(settleTime)
	t.claimedUntil.Store(&turnEnd)
}

func (t *turns) resetSilenceTimer() { t.silentSince = time.Time{} }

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
		case result.Unsupported(): // the host does not take part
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
