package vipd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/api/vipclient"
	"headgate/group/gossip"
	"headgate/internal/socket"
)

const (
	// portCheckTimeLimit is the time after which no new batch is started. It leaves the last batch enough time to finish before the
	// client's deadline.
	trialLimit = 6 * time.Second
	// maxConcurrentBatches is low, because the other host accepts only a limited number of concurrent queries.
	batchesAtOnce = 4
)

// servePortCheck runs the port check of "headgate doctor", which finds TCP ports that a firewall blocks. The response also lists the
// packets that were dropped on this host during the check.
func (p *Process) serveTrial(w http.ResponseWriter, r *http.Request) {
	p.services.dropsNow() // take a baseline, so that earlier drops are not attributed to the check
	t := vipclient.Trial{Host: p.host, Began: time.Now(), Unasked: map[string]string{}}
	if p.gossip != nil {
		p.try(r.Context(), &t)
	}
	t.Drops = p.services.dropsNow()
	socket.WriteJSON(w, http.StatusOK, t)
}

// checkPorts tests both directions concurrently. This host connects to the ports of the other hosts (outbound), and asks those hosts
// to connect to its own ports (inbound).
func (p *Process) try(ctx context.Context, t *vipclient.Trial) {
	known := p.targets(ctx)
	for _, at := range slices.SortedFunc(maps.Keys(known), netip.AddrPort.Compare) {
		if target := known[at]; target.Host == p.host {
			t.Inbound = append(t.Inbound, vipclient.Attempt{Target: target.Target})
		} else if !target.inboundOnly() {
			t.Outbound = append(t.Outbound, vipclient.Attempt{Target: target.Target})
		}
	}
	var outbound sync.WaitGroup
	defer outbound.Wait()
	outbound.Go(func() {
		_ = inBatches(untried(t.Outbound), p.host, t.Began, func(batch []netip.AddrPort) ([]vipclient.Outcome, error) { // never fails
			return connectAll(ctx, batch, known, p.throttle.yield), nil
		})
	})
	// Ask the other hosts in turn. Each host gets only the ports that no earlier host was able to test.
	for _, m := range p.speaker.Status().Members {
		host := string(m.Host)
		if !m.Alive {
			continue
		}
		ask := func(batch []netip.AddrPort) ([]vipclient.Outcome, error) { return p.askToConnect(ctx, host, batch) }
		if err := inBatches(untried(t.Inbound), host, t.Began, ask); err != nil {
			t.Unasked[host] = err.Error()
		}
	}
}

// pendingAttempts returns the attempts that have not been made yet. The ports that the hosts use to talk to each other come first,
// because there may not be enough time for all services.
func untried(all []vipclient.Attempt) (list []*vipclient.Attempt) {
	for i := range all {
		if !all[i].Tried() {
			list = append(list, &all[i])
		}
	}
	slices.SortStableFunc(list, func(a, b *vipclient.Attempt) int {
		order := []vipclient.Use{vipclient.BetweenHosts, vipclient.OwnListener, vipclient.InProcess, vipclient.InKernel}
		return cmp.Compare(slices.Index(order, a.Use), slices.Index(order, b.Use))
	})
	return list
}

// connectInBatches calls connect for batches of attempts, records the outcomes in them, and returns the first error. from is the name
// of the connecting host.
func inBatches(attempts []*vipclient.Attempt, from string, began time.Time, connect func([]netip.AddrPort) ([]vipclient.Outcome, error)) error {
	var batches errgroup.Group
	batches.SetLimit(batchesAtOnce)
	for batch := range slices.Chunk(attempts, batchSize) {
		batches.Go(func() error {
			addresses := make([]netip.AddrPort, len(batch))
			for i, a := range batch {
				addresses[i] = a.Address
			}
			outcomes := slices.Repeat([]vipclient.Outcome{"there was no time left"}, len(batch))
			if time.Since(began) < trialLimit {
				var err error
				if outcomes, err = connect(addresses); err != nil {
					return err
				}
			}
			for i, a := range batch {
				a.From = from
				a.Outcome = outcomes[i]
			}
			return nil
		})
	}
	return batches.Wait()
}

// askToConnect asks another host to connect to the addresses, and returns one outcome per address.
func (p *Process) askToConnect(ctx context.Context, host string, addresses []netip.AddrPort) ([]vipclient.Outcome, error) {
	question, err := json.Marshal(addresses)
	if err != nil {
		return nil, err
	}
	answer, err := p.gossip.Query(ctx, host, gossip.Connect, question)
	if err != nil {
		return nil, err
	}
	var outcomes []vipclient.Outcome
	if json.Unmarshal(answer, &outcomes) != nil || len(outcomes) != len(addresses) {
		return nil, errors.New("its answer is not understood")
	}
	return outcomes, nil
}
