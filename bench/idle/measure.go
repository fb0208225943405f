package main

import (
	"context"
	"testing"
	"time"

	"headgate/bench/stage"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

// cost is the resource usage of idle processes, with one value for each measurement window.
type cost struct {
	percent []float64 // CPU usage, in percent of one core
	wakeUps []float64 // per second
}

// hostCosts has one entry for each of headgate's systemd units, followed by an entry for their sum.
type costs []cost

func (c costs) total() cost { return c[len(c)-1] }

// measurements holds the costs of both hosts: first with only an Ingress, and then with an additional TCP LoadBalancer Service.
type figures struct{ plain, service []costs }

func measure(ctx context.Context, _ *stage.Stage, p plan) (f figures, err error) {
	err = stage.Within(ctx, func(t testing.TB) { //nolint:contextcheck // the helpers use t.Context()
		l := viplab.New(t, viplab.Config{Hosts: []string{"a", "b"}})
		l.NewPods(t, podNumber)
		hosts := []*host{start(t, p.headgate, l.Hosts[0], idleWorkers), start(t, p.headgate, l.Hosts[1], idleWorkers)}
		f.plain = p.watch(t, hosts, 1)
		service := product.Service{Name: "database", Port: 5432, Spec: "type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer"}
		for _, h := range hosts {
			h.write(t, "database.yaml", service.At(pod()))
		}
		f.service = p.watch(t, hosts, 2) // The Service gets a second virtual IP.
	})
	return f, err
}

// measureHosts waits until the hosts share vipCount virtual IPs, and then measures their idle usage.
func (p plan) watch(t testing.TB, hosts []*host, vips int) []costs {
	t.Helper()
	for _, h := range hosts {
		h.awaitVIPs(t, vips)
	}
	product.Must(t, stage.Wait(t.Context(), p.settle)) // This also lets old nginx workers exit.
	all, units := make([]costs, len(hosts)), make([][][]int, len(hosts))
	for i, h := range hosts {
		units[i] = h.units(t)
		all[i] = make(costs, len(units[i])+1)
	}
	for range p.windows {
		begin, before := time.Now(), read(t, units)
		product.Must(t, stage.Wait(t.Context(), p.window))
		seconds := time.Since(begin).Seconds()
		for i, after := range read(t, units) {
			for j, u := range after {
				c := &all[i][j]
				c.percent = append(c.percent, 100*(u.cpu-before[i][j].cpu).Seconds()/seconds)
				c.wakeUps = append(c.wakeUps, float64(u.wakeUps-before[i][j].wakeUps)/seconds)
			}
		}
	}
	for _, h := range hosts {
		h.awaitVIPs(t, vips) // The results are only valid if the hosts are still connected.
	}
	return all
}

// usage holds the cumulative counters of a set of processes.
type usage struct {
	cpu     time.Duration
	wakeUps int64
}

// readUsage takes process IDs, indexed by host and unit. For each host, it returns the usage of each unit, followed by the sum.
func read(t testing.TB, hosts [][][]int) [][]usage {
	t.Helper()
	all := make([][]usage, len(hosts))
	for i, units := range hosts {
		all[i] = make([]usage, len(units)+1)
		for j, pids := range units {
			for _, pid := range pids {
				cpu, err := stage.ProcessCPU(pid)
				product.Must(t, err)
				wakeUps, err := stage.WakeUps(pid)
				product.Must(t, err)
				for _, u := range []*usage{&all[i][j], &all[i][len(units)]} {
					u.cpu, u.wakeUps = u.cpu+cpu, u.wakeUps+wakeUps
				}
			}
		}
	}
	return all
}
