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

	"headgate/sync/gossip"
	"headgate/sync/host/socket"
	"headgate/vip/nat"
)

const (
	trialPath = "/v1/trial"
	// trialLimit is how long new batches are begun. With the time of the last one, it stays below the deadline of call.
	trialLimit = 6 * time.Second
	// batchesAtOnce leaves most of the other host's slots for control streams free.
	batchesAtOnce = 4
)

// Trial is what the hosts found when they connected to each other just now.
type Trial struct {
	Host  string    `json:"host"`
	Began time.Time `json:"began"`
	// Inbound are the attempts of other hosts on this one, Outbound those of this host on the others. Both are sorted by address.
	Inbound  []Attempt `json:"inbound"`
	Outbound []Attempt `json:"outbound"`
	// Unasked says for each member that could not be asked why.
	Unasked map[string]string `json:"unasked"`
	// Drops include those of the trial.
	Drops []nat.Drops `json:"drops"`
}

// Attempt is one connection.
type Attempt struct {
	Target
	// From is the host that connects. It and Outcome are "" if no host could be asked.
	From    string  `json:"from"`
	Outcome Outcome `json:"outcome"`
}

// Tried reports whether a packet was sent.
func (a Attempt) Tried() bool { return a.Outcome == Open || a.Outcome.Closed() }

// Try has the VIP process run a trial, which takes some seconds if ports are closed. The error wraps ErrUnreachable if there is no
// process.
func Try(ctx context.Context, p Paths) (Trial, error) {
	var t Trial
	code, text, err := call(ctx, p, http.MethodPost, trialPath, nil)
	if err == nil && (code != http.StatusOK || json.Unmarshal(text, &t) != nil) {
		err = errors.New("the VIP process is of an older release")
	}
	return t, err
}

func (p *Process) serveTrial(w http.ResponseWriter, r *http.Request) {
	p.services.dropsNow() // earlier drops are not those of the trial
	t := Trial{Host: p.host, Began: time.Now(), Unasked: map[string]string{}}
	if p.gossip != nil {
		p.try(r.Context(), &t)
	}
	t.Drops = p.services.dropsNow()
	socket.WriteJSON(w, http.StatusOK, t)
}

func (p *Process) try(ctx context.Context, t *Trial) {
	known := p.targets(ctx)
	for _, at := range slices.SortedFunc(maps.Keys(known), netip.AddrPort.Compare) {
		if target := known[at]; target.Host == p.host {
			t.Inbound = append(t.Inbound, Attempt{Target: target})
		} else if target.Use != OwnListener {
			t.Outbound = append(t.Outbound, Attempt{Target: target})
		}
	}
	var outbound sync.WaitGroup
	defer outbound.Wait()
	outbound.Go(func() {
		_ = inBatches(untried(t.Outbound), p.host, t.Began, func(batch []netip.AddrPort) ([]Outcome, error) { // it cannot fail
			return connectAll(ctx, batch, known, p.rest.take), nil
		})
	})
	// Each port is tried by the first member that can.
	for _, m := range p.speaker.Status().Members {
		host := string(m.Host)
		if !m.Alive {
			continue
		}
		ask := func(batch []netip.AddrPort) ([]Outcome, error) { return p.askToConnect(ctx, host, batch) }
		if err := inBatches(untried(t.Inbound), host, t.Began, ask); err != nil {
			t.Unasked[host] = err.Error()
		}
	}
}

// untried puts the ports between the hosts first, because there may be no time for all services.
func untried(all []Attempt) (list []*Attempt) {
	for i := range all {
		if !all[i].Tried() {
			list = append(list, &all[i])
		}
	}
	slices.SortStableFunc(list, func(a, b *Attempt) int {
		order := []Use{BetweenHosts, OwnListener, InProcess, InKernel}
		return cmp.Compare(slices.Index(order, a.Use), slices.Index(order, b.Use))
	})
	return list
}

// inBatches fills in the outcomes, and returns the first error.
func inBatches(attempts []*Attempt, from string, began time.Time, connect func([]netip.AddrPort) ([]Outcome, error)) error {
	var batches errgroup.Group
	batches.SetLimit(batchesAtOnce)
	for batch := range slices.Chunk(attempts, batchSize) {
		batches.Go(func() error {
			addresses := make([]netip.AddrPort, len(batch))
			for i, a := range batch {
				addresses[i] = a.Address
			}
			outcomes := slices.Repeat([]Outcome{"there was no time left"}, len(batch))
			if time.Since(began) < trialLimit {
				var err error
				if outcomes, err = connect(addresses); err != nil {
					return err
				}
			}
			for i, a := range batch {
				a.From, a.Outcome = from, outcomes[i]
			}
			return nil
		})
	}
	return batches.Wait()
}

func (p *Process) askToConnect(ctx context.Context, host string, addresses []netip.AddrPort) ([]Outcome, error) {
	question, err := json.Marshal(addresses)
	if err != nil {
		return nil, err
	}
	answer, err := p.gossip.Query(ctx, host, gossip.Connect, question)
	if err != nil {
		return nil, err
	}
	var outcomes []Outcome
	if json.Unmarshal(answer, &outcomes) != nil || len(outcomes) != len(addresses) {
		return nil, errors.New("its answer is not understood")
	}
	return outcomes, nil
}
