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
type hostCosts []cost

func (c hostCosts) total() cost { return c[len(c)-1] }

// measurements holds the costs of both hosts: first with only an Ingress, and then with an additional TCP LoadBalancer Service.
type measurements struct{ ingressOnly, withService []hostCosts }

func measure(ctx context.Context, _ *stage.Stage, opts options) (results measurements, err error) {
	err = stage.RunWithTB(ctx, func(t testing.TB) { //nolint:contextcheck // the helpers use t.Context()
		lab := viplab.New(t, viplab.Config{Hosts: []string{"a", "b"}})
		lab.NewPods(t, podNumber)
		hosts := []*host{startHost(t, opts.headgate, lab.Hosts[0], idleWorkers), startHost(t, opts.headgate, lab.Hosts[1], idleWorkers)}
		results.ingressOnly = opts.measureHosts(t, hosts, 1)
		service := product.Service{Name: "database", Port: 5432, Spec: "type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer"}
		for _, h := range hosts {
			h.writeManifest(t, "database.yaml", service.At(podAddress()))
		}
		results.withService = opts.measureHosts(t, hosts, 2) // The Service gets a second virtual IP.
	})
	return results, err
}

// measureHosts waits until the hosts share vipCount virtual IPs, and then measures their idle usage.
func (o options) measureHosts(t testing.TB, hosts []*host, vipCount int) []hostCosts {
	t.Helper()
	for _, h := range hosts {
		h.awaitVIPs(t, vipCount)
	}
	product.Must(t, stage.Wait(t.Context(), o.settle)) // This also lets old nginx workers exit.
	all, pids := make([]hostCosts, len(hosts)), make([][][]int, len(hosts))
	for i, h := range hosts {
		pids[i] = h.pidsByUnit(t)
		all[i] = make(hostCosts, len(pids[i])+1)
	}
	for range o.windows {
		begin, before := time.Now(), readUsage(t, pids)
		product.Must(t, stage.Wait(t.Context(), o.window))
		seconds := time.Since(begin).Seconds()
		for i, after := range readUsage(t, pids) {
			for j, u := range after {
				c := &all[i][j]
				c.percent = append(c.percent, 100*(u.cpu-before[i][j].cpu).Seconds()/seconds)
				c.wakeUps = append(c.wakeUps, float64(u.wakeUps-before[i][j].wakeUps)/seconds)
			}
		}
	}
	for _, h := range hosts {
		h.awaitVIPs(t, vipCount) // The results are only valid if the hosts are still connected.
	}
	return all
}

// usage holds the cumulative counters of a set of processes.
type usage struct {
	cpu     time.Duration
	wakeUps int64
}

// readUsage takes process IDs, indexed by host and unit. For each host, it returns the usage of each unit, followed by the sum.
func readUsage(t testing.TB, pidsByHost [][][]int) [][]usage {
	t.Helper()
	all := make([][]usage, len(pidsByHost))
	for i, units := range pidsByHost {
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
