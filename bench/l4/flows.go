package main

import (
	"context"
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"time"

	"headgate/bench/stage"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/netns"
	"headgate/test/kit/viplab"
)

// survival counts how many flows (TCP connections and UDP sessions) survive when the gateway host that forwards them dies.
// A flow is counted once for each death during its lifetime.
type survival struct {
	Deaths int `json:"deaths"`
	// Killed is the number of flows that were open when their host died, whether or not they survived.
	Killed   int `json:"killed"`
	Survived int `json:"survived"`
}

// measureFlows repeatedly kills the active host of a pair without warning, by unplugging its link and killing its VIP process.
func measureFlows(ctx context.Context, b *bench) error {
	result, flowCount := survival{Deaths: 20}, 1000
	if stage.Quick() {
		result.Deaths, flowCount = 2, 100
	}
	//nolint:contextcheck // the lab takes the context from t
	err := stage.RunWithTB(ctx, func(t testing.TB) {
		lab := newFailoverLab(t, b.headgate)
		for death := range result.Deaths {
			result.Killed += flowCount
			result.Survived += lab.killHost(t, lab.Hosts[death%2], flowCount, fmt.Sprint("death", death))
		}
	})
	if err != nil {
		return err
	}
	b.result["flows"] = result
	_, err = fmt.Fprintf(b.out, "\n%d of %d flows survived %d deaths of their host\n", result.Survived, result.Killed, result.Deaths)
	return err
}

// failoverLab is a pair of gateway hosts, with open flows from clients to pods.
type failoverLab struct {
	*viplab.Lab
	pods     *viplab.Pods
	services []forward.Service
	flows    []*viplab.Flow
	opened   int // number of flows opened so far
}

// The flows come from five client IPs, ending in 201 to 205. All of them deliberately use the same source ports.
const flowClients, firstFlowClient = 5, 201

// newPair makes two edge hosts with an address pool.
func newPair(t testing.TB, binary string) *viplab.Lab {
	l := viplab.New(t, viplab.Config{Binary: binary, Proxy: viplab.GenerateProxy(t, binary), Hosts: []string{"a", "b"}, Pool: true})
	for _, h := range l.Hosts {
		h.Settings = []string{"nopreempt: true", "proxyTimeout: 2s"}
	}
	return l
}

func newFailoverLab(t testing.TB, binary string) *failoverLab {
	lab := &failoverLab{Lab: newPair(t, binary)}
	for n := range flowClients {
		viplab.AddAddresses(t, lab.Client, firstFlowClient+n)
	}
	// The numbers 50 to 52 and 120 are the last parts of the pods' addresses and of the service address.
	lab.pods = lab.NewPods(t, 50, 51, 52)
	for _, ip := range []netip.Addr{viplab.Address4(120), viplab.Address6(120)} {
		lab.services = append(lab.services, viplab.Service(model.TCP, ip, 5000, 50, 51, 52), viplab.Service(model.UDP, ip, 5000, 50, 51, 52))
	}
	lab.Start(t)
	lab.Serve(t, lab.services...)
	return lab
}

// replenishFlows closes the oldest tenth of the flows, and then opens new flows until there are count.
func (l *failoverLab) replenishFlows(t testing.TB, count int) {
	for range len(l.flows) / 10 {
		_ = l.flows[0].Close()
		l.flows = l.flows[1:]
	}
	for ; len(l.flows) < count; l.opened++ {
		round, address := l.opened/flowClients, viplab.Address6
		s := l.services[round%len(l.services)]
		if s.Address.Addr().Is4() {
			address = viplab.Address4
		}
		f, err := viplab.Dial(t.Context(), l.Client,
			netip.AddrPortFrom(address(firstFlowClient+l.opened%flowClients), uint16(20000+round)), s.Key)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = f.Close() })
		l.flows = append(l.flows, f)
	}
}

// killHost makes a host active, kills it, and returns how many flows survive. Then it restores the host.
// After the kill, the pods send the message before the clients send anything. Short connections run in the background.
func (l *failoverLab) killHost(t testing.TB, owner *viplab.Host, count int, message string) int {
	l.MoveAllVIPs(t, owner)
	ctx, stop := context.WithTimeout(t.Context(), viplab.WaitTimeout)
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()
	load.Go(func() {
		for ctx.Err() == nil {
			if f, err := viplab.Dial(ctx, l.Client, netip.AddrPort{}, l.services[0].Key); err == nil {
				_ = f.Close()
			}
			<-time.After(time.Millisecond)
		}
	})
	l.replenishFlows(t, count)
	<-time.After(100 * time.Millisecond) // Give each flow this minimum age, without checking that it was replicated.
	l.LAN.Unplug(t, owner.Namespace, viplab.Interface)
	owner.KillVIP(t)
	l.pods.Push(message)
	var alive []*viplab.Flow
	for _, f := range l.flows {
		if err := f.CheckSurvived(ctx, l.pods, message); err == nil {
			alive = append(alive, f)
		} else {
			t.Logf("%s: %v", message, err)
		}
	}
	stop()
	l.flows = alive
	owner.Cleanup(t)
	owner.ForgetFlows(t)
	l.LAN.Plug(t, owner.Namespace, viplab.Interface)
	owner.StartVIP(t)
	netns.Eventually(t, viplab.WaitTimeout, "the host is back", func() bool { return len(owner.Status(t).Degraded) == 0 })
	return len(alive)
}
