package vip

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/config"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
	"headgate/vip/floating"
)

// mockProvider simulates a cloud with floating IPs. There, a virtual IP address (VIP) moves only when its new owner calls the cloud's
// API from a hook script. The mock uses static routes on the client, so that the hosts' ARP announcements have no effect.
type mockProvider struct {
	*failoverLab
	dir string // holds the hook script, and the files through which the script and the test communicate
}

// providerHook is the hook script. Its arguments are the host's name, such as "a", and the VIP's addresses. The script fails if the file
// refuse-a exists. Otherwise it writes its arguments to the file request-a, and waits until the test creates routed-a.
const providerHook = `#!/bin/sh
cd "$(dirname "$0")"
if [ -e "refuse-$1" ]; then echo "the API responded with 503"; exit 22; fi
echo "$@" > "request-$1"
until [ -e "routed-$1" ]; do sleep 0.05; done
`

func newMockProvider(t *testing.T, lab *failoverLab) *mockProvider {
	p := &mockProvider{failoverLab: lab, dir: t.TempDir()}
	product.Must(t, os.WriteFile(p.path("hook"), []byte(providerHook), 0o700))
	return p
}

func (p *mockProvider) path(name string) string { return filepath.Join(p.dir, name) }

func (p *mockProvider) hookSettings(h *viplab.Host, timeout string) []string {
	return []string{"proxyTimeout: 10s", fmt.Sprintf("hook: [%q, %s]", p.path("hook"), h.Name), "hookTimeout: " + timeout}
}

// grantRequest waits for the request of a host, routes the VIPs to it, and lets its hook succeed.
func (p *mockProvider) grantRequest(t *testing.T, h *viplab.Host) {
	t.Helper()
	netns.Eventually(t, viplab.WaitTimeout, "the hook of "+h.Name+" gets both addresses", func() bool {
		request, _ := os.ReadFile(p.path("request-" + h.Name))
		return string(request) == fmt.Sprintln(h.Name, viplab.Web4(), viplab.Web6())
	})
	shell(t, p.Client, fmt.Sprintf("ip route replace %s via %s; ip route replace %s via %s",
		viplab.Web4(), viplab.Address4(h.Number), viplab.Web6(), viplab.Address6(h.Number)))
	product.Must(t, os.WriteFile(p.path("routed-"+h.Name), nil, 0o600))
}

// awaitHookState waits until the status of h shows the wanted state. That state describes the last hook run on the VIP's owner, even if h
// is not the owner.
func awaitHookState(t *testing.T, h *viplab.Host, want floating.State) {
	t.Helper()
	netns.Eventually(t, viplab.WaitTimeout, fmt.Sprintf("%s reports the hook as %s", h.Name, want), func() bool {
		assignment, _ := h.Status(t).Assignment("web")
		return assignment.State == want
	})
}

// testFloatingIP checks how moves and drains behave when the hook fails, is slow, or is missing.
func testFloatingIP(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	provider := newMockProvider(t, lab)
	// A host's hook timeout also limits how long its drain waits for the new owner's hook. Host a gets 2 s, so that its first drain times
	// out. Host b gets 10 minutes, so that its drain succeeds however slow the machine is. At first, the hook of b fails.
	a, b := lab.Hosts[0], lab.Hosts[1]
	a.Settings = provider.hookSettings(a, "2s")
	b.Settings = provider.hookSettings(b, "10m")
	product.Must(t, os.WriteFile(provider.path("refuse-b"), nil, 0o600))
	// Host a starts first and takes the VIP. With nopreempt, it keeps the VIP when b joins.
	a.StartProxy(t)
	a.StartVIP(t)
	provider.grantRequest(t, a)
	awaitHookState(t, a, floating.Assigned)
	b.StartProxy(t)
	b.StartVIP(t)
	lab.AwaitSettled(t)
	awaitHookState(t, b, floating.Assigned)
	lab.startClients(t)

	t.Log("A drain fails if the hook of the new owner does, and the host keeps serving")
	out, err := a.Command(t, "drain", "--wait", "0s")
	if err == nil || !strings.Contains(out, "The drain was undone") {
		t.Fatalf("drain with a hook that fails: %v\n%s", err, out)
	}
	if s := a.Status(t); s.Draining || string(s.VIPs[0].Owner) != a.Name {
		t.Errorf("after the failed drain: draining is %t, and the owner is %s", s.Draining, s.VIPs[0].Owner)
	}
	lab.assertNoRequestFailed(t, "a drain that failed")

	t.Log("After any other move, the new owner retries, both hosts report the failure, and the old owner serves meanwhile")
	lab.AwaitSettled(t)
	if out, err := a.Command(t, "vip", "move", "web", b.Name); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	const failure = "exit status 22: the API responded with 503"
	wantStateByHost := map[string]string{a.Name: "NEEDS ATTENTION", b.Name: "DEGRADED"} // only b is degraded, because its own hook fails
	for _, h := range lab.Hosts {
		awaitHookState(t, h, floating.Failing)
		if out, _ := h.Command(t, "vip", "status"); !strings.Contains(out, wantStateByHost[h.Name]) || !strings.Contains(out, failure) {
			t.Errorf("vip status on %s:\n%s", h.Name, out)
		}
	}
	faults := b.Status(t).HostConditions(config.Default()).Degrading().Messages()
	if !strings.Contains(fmt.Sprint(faults), failure) {
		t.Errorf("headgate status would show %q", faults)
	}
	lab.assertNoRequestFailed(t, "a move whose hook fails")
	product.Must(t, os.Remove(provider.path("refuse-b")))
	provider.grantRequest(t, b)
	awaitHookState(t, a, floating.Assigned)
	lab.awaitClientsServed(t)

	t.Log("A drain returns only after the hook of the new owner has succeeded")
	// Remove the files from the earlier hook runs of host a, so that its next run blocks until grantRequest.
	product.Must(t, os.Remove(provider.path("routed-a")))
	product.Must(t, os.Remove(provider.path("request-a")))
	drained := make(chan error, 1)
	go func() {
		_, err := b.Command(t, "drain", "--wait", "0s")
		if _, statErr := os.Stat(provider.path("routed-a")); err == nil && statErr != nil {
			err = fmt.Errorf("drain returned before the provider had moved the VIP: %w", statErr)
		}
		drained <- err
	}()
	awaitHookState(t, a, floating.Failing) // the first run of a's hook is killed at its timeout of 2 s, and then retried
	provider.grantRequest(t, a)
	product.Must(t, <-drained)
	lab.awaitClientsServed(t)

	t.Log("A member without a hook is not waited for")
	b.StopVIP(t)
	b.Settings = []string{"proxyTimeout: 10s"}
	b.StartVIP(t)
	if out, err := b.Command(t, "undrain"); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	netns.Eventually(t, viplab.WaitTimeout, "a drains to a member without a hook", func() bool {
		out, err := a.Command(t, "drain", "--wait", "0s")
		return err == nil && strings.Contains(out, "b owns web but has no vip.hook")
	})
}

// The standby runs its hook while it is cut off. The owner keeps the VIP, and must get the provider's route back.
func testFloatingIPAfterAPartition(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	provider := newMockProvider(t, lab)
	for _, h := range lab.Hosts {
		h.Settings = provider.hookSettings(h, "10m")
	}
	lab.Start(t)
	owner := lab.AwaitSettled(t)
	standby := lab.Other(owner)
	provider.grantRequest(t, owner)
	awaitHookState(t, owner, floating.Assigned)

	lab.LAN.Cut(t, standby.Namespace, viplab.Interface)
	provider.grantRequest(t, standby)
	product.Must(t, os.Remove(provider.path("routed-"+owner.Name)))
	lab.LAN.Heal(t, standby.Namespace, viplab.Interface)
	lab.awaitSoleOwner(t, owner, "the partition has healed")

	// Until the provider has responded, the standby must know that it may still get the traffic.
	awaitHookState(t, standby, floating.Assigning)
	lab.startClients(t)
	provider.grantRequest(t, owner)
	awaitHookState(t, standby, floating.Assigned)
	lab.assertNoRequestFailed(t, "the route returns to the owner")
}
