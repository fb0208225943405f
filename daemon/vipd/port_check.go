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
	// Ports are tested in batches. After portCheckTimeLimit, no new batch is started. That leaves the last batch enough time to finish before
	// the client's deadline.
	portCheckTimeLimit = 6 * time.Second
	// maxConcurrentBatches is low, because the other host accepts only a limited number of concurrent queries.
	maxConcurrentBatches = 4
)

func (p *Process) servePortCheck(w http.ResponseWriter, r *http.Request) {
	p.services.ReadDrops() // Take a baseline, so that earlier drops are not attributed to the check.
	report := vipclient.PortCheck{Host: p.host, Began: time.Now(), QueryErrorsByHost: map[string]string{}}
	if p.members != nil {
		p.checkPorts(r.Context(), &report)
	}
	report.Drops = p.services.ReadDrops()
	socket.WriteJSON(w, http.StatusOK, report)
}

func (p *Process) checkPorts(ctx context.Context, report *vipclient.PortCheck) {
	targets := p.portCheckTargets(ctx)
	for _, address := range slices.SortedFunc(maps.Keys(targets), netip.AddrPort.Compare) {
		if target := targets[address]; target.Host == p.host {
			report.Inbound = append(report.Inbound, vipclient.Attempt{Target: target.Target})
		} else if !target.inboundOnly() { // Some ports, such as the webhook's, are tested only when the doctor runs on their host.
			report.Outbound = append(report.Outbound, vipclient.Attempt{Target: target.Target})
		}
	}
	var outbound sync.WaitGroup
	defer outbound.Wait()
	outbound.Go(func() {
		// The error is always nil, because connectInBatches only returns errors of the callback, and this callback has none.
		_ = connectInBatches(pendingAttempts(report.Outbound), p.host, report.Began, func(batch []netip.AddrPort) ([]vipclient.Outcome, error) {
			return connectAll(ctx, batch, targets), nil
		})
	})
	// Ask the other hosts in turn. Each host gets only the ports that no earlier host was able to test.
	for _, m := range p.speaker.Status().Members {
		host := string(m.Host)
		if !m.Alive {
			continue
		}
		connectRemotely := func(batch []netip.AddrPort) ([]vipclient.Outcome, error) { return p.askToConnect(ctx, host, batch) }
		if err := connectInBatches(pendingAttempts(report.Inbound), host, report.Began, connectRemotely); err != nil {
			report.QueryErrorsByHost[host] = err.Error()
		}
	}
}

// The attempts are sorted by importance, because there may not be enough time for all of them.
func pendingAttempts(all []vipclient.Attempt) (list []*vipclient.Attempt) {
	for i := range all {
		if !all[i].Tried() {
			list = append(list, &all[i])
		}
	}
	slices.SortStableFunc(list, func(a, b *vipclient.Attempt) int {
		order := []vipclient.Use{
			vipclient.BetweenHosts,
			vipclient.OwnListener,
			vipclient.Webhook,
			vipclient.RemoteMetrics,
			vipclient.InProcess,
			vipclient.InKernel,
		}
		return cmp.Compare(slices.Index(order, a.Use), slices.Index(order, b.Use))
	})
	return list
}

func connectInBatches(
	attempts []*vipclient.Attempt, from string, began time.Time, connect func([]netip.AddrPort) ([]vipclient.Outcome, error),
) error {
	var batches errgroup.Group
	batches.SetLimit(maxConcurrentBatches)
	for batch := range slices.Chunk(attempts, batchSize) {
		batches.Go(func() error {
			addresses := make([]netip.AddrPort, len(batch))
			for i, a := range batch {
				addresses[i] = a.Address
			}
			outcomes := slices.Repeat([]vipclient.Outcome{"there was no time left"}, len(batch))
			if time.Since(began) < portCheckTimeLimit {
				var err error
				outcomes, err = connect(addresses)
				if err != nil {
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

func (p *Process) askToConnect(ctx context.Context, host string, addresses []netip.AddrPort) ([]vipclient.Outcome, error) {
	request, err := json.Marshal(addresses)
	if err != nil {
		return nil, err
	}
	response, err := p.members.gossip.Query(ctx, host, gossip.TopicConnectivityTest, request)
	if err != nil {
		return nil, err
	}
	var outcomes []vipclient.Outcome
	err = json.Unmarshal(response, &outcomes)
	if err != nil || len(outcomes) != len(addresses) {
		return nil, errors.New("its answer is not understood")
	}
	return outcomes, nil
}
