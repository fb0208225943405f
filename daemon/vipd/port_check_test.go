package vipd

import (
	"slices"
	"testing"

	"headgate/api/vipclient"
)

// The port check of `headgate doctor` may not have the time to try all ports, so pendingAttempts sorts them by the importance of their use.
// The ports on which the hosts talk to each other come first. The ports of services, which a process or the kernel serves, come last. The
// test passes the attempts in the reverse order.
func TestPortsBetweenHostsAreTriedFirst(t *testing.T) {
	want := []vipclient.Use{
		vipclient.BetweenHosts, vipclient.OwnListener, vipclient.Webhook, vipclient.RemoteMetrics, vipclient.InProcess, vipclient.InKernel,
	}
	attempts := make([]vipclient.Attempt, 0, len(want))
	for _, use := range slices.Backward(want) {
		attempts = append(attempts, vipclient.Attempt{Target: vipclient.Target{Use: use}})
	}
	got := make([]vipclient.Use, 0, len(want))
	for _, attempt := range pendingAttempts(attempts) {
		got = append(got, attempt.Use)
	}
	if !slices.Equal(got, want) {
		t.Errorf("the order is %v, want %v", got, want)
	}
}
