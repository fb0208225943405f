package vipd

import (
	"slices"
	"testing"

	"headgate/api/vipclient"
)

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
