package main

import (
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	"headgate/bench/figure"
	"headgate/test/kit/kubelab"
	"headgate/test/kit/product"
)

// settleTime lets the health checks and the elections of both pairs come to rest. It is twice the budget for a dead server.
const settleTime = 6 * time.Second

// result is the part of the RESULT line for one pair.
type result struct {
	WatchesSurvived int       `json:"watches_survived"`
	RestartRequests int       `json:"restart_requests"`
	RestartFailed   int       `json:"restart_failed"`
	LeftSeconds     []float64 `json:"dead_server_left_s"`
	DeathFailed     int       `json:"dead_server_failed"`
	PowerCutSeconds float64   `json:"power_cut_s"`
}

type lab struct {
	t       testing.TB
	cluster *kubelab.Cluster
	pairs   []*pair
}

func runEvents(t testing.TB, p plan) []*pair {
	kubelab.Shell(t, fmt.Sprintf("ip link add %[1]s up address 02:00:00:00:77:01 type bridge; ip address add %s/24 dev %[1]s",
		kubelab.Bridge, kubelab.Address(1)))
	vips := []string{kubelab.Address(9), kubelab.Address(8)}
	cluster := kubelab.New(t, kubelab.Config{Release: kubelab.Newest, Servers: p.servers, Endpoints: vips})
	l := lab{t, cluster, []*pair{headgatePair(t, cluster, vips[0], p.headgate), haproxyPair(t, cluster, vips[1])}}
	l.powerOn()
	l.settle()
	for i, requests := range l.during(func() { cluster.RestartServers(t) }) {
		l.pairs[i].result.RestartRequests = requests.Sent
		l.pairs[i].result.RestartFailed = len(requests.Failures)
	}
	for round := range p.rounds {
		l.killEdgeHosts()
		l.killServer(cluster.Servers[round%p.servers])
	}
	cluster.PowerOff()
	l.eachHost((*kubelab.Machine).PowerOff)
	for pair, took := range l.powerOn() {
		pair.result.PowerCutSeconds = figure.Round(took.Seconds(), 1)
	}
	return l.pairs
}

func (l lab) eachHost(do func(*kubelab.Machine)) {
	for _, p := range l.pairs {
		for _, host := range p.hosts {
			do(host)
		}
	}
}

// powerOn boots all machines, and returns how long it took until each VIP led to a ready server.
func (l lab) powerOn() map[*pair]time.Duration {
	began := time.Now()
	l.eachHost((*kubelab.Machine).PowerOn)
	l.cluster.PowerOn()
	took := map[*pair]time.Duration{}
	product.Within(l.t, kubelab.StartTimeout, func() (failures error) {
		for _, p := range l.pairs {
			if took[p] != 0 {
				continue
			}
			err := l.cluster.Client().Get(l.t.Context(), "https://"+p.vip+":6443/readyz").Expect(http.StatusOK)
			if err == nil {
				took[p] = time.Since(began)
			}
			failures = errors.Join(failures, err)
		}
		return failures
	})
	return took
}

func (l lab) settle() {
	l.cluster.AwaitServers(l.t)
	l.pause()
}

func (l lab) pause() {
	select {
	case <-l.t.Context().Done():
		l.t.Fatal("interrupted")
	case <-time.After(settleTime):
	}
}

// during returns what the client of each pair has experienced of one event.
func (l lab) during(event func()) (results []kubelab.Requests) {
	var stops []func() kubelab.Requests
	for _, p := range l.pairs {
		stops = append(stops, l.cluster.SendRequests(p.vip))
	}
	event()
	l.pause()
	for _, stop := range stops {
		results = append(results, stop())
	}
	return results
}

func (l lab) killEdgeHosts() {
	for _, p := range l.pairs {
		owner := p.owner(l.t)
		if l.cluster.WatchSurvives(l.t, p.vip, owner.PowerOff) {
			p.result.WatchesSurvived++
		}
		owner.PowerOn()
	}
	l.settle()
}

func (l lab) killServer(server *kubelab.Machine) {
	died := time.Now()
	for i, requests := range l.during(server.PowerOff) {
		r := &l.pairs[i].result
		r.LeftSeconds = append(r.LeftSeconds, figure.Round(max(0, requests.LastDisturbed.Sub(died).Seconds()), 2))
		r.DeathFailed += len(requests.Failures)
	}
	server.PowerOn()
	l.settle()
}
