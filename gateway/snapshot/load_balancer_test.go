package snapshot_test

import (
	"testing"

	corev1 "k8s.io/api/core/v1"

	"headgate/gateway/snapshot"
)

func TestLacksIPModeConsidersEveryAddress(t *testing.T) {
	for addresses, want := range map[string]bool{
		`[{ip: 192.0.2.1}, {ip: 192.0.2.2, ipMode: VIP}]`:                true,
		`[{ip: 192.0.2.1, ipMode: VIP}, {ip: 192.0.2.2}]`:                true,
		`[{ip: 192.0.2.1, ipMode: VIP}, {ip: 192.0.2.2, ipMode: Proxy}]`: false,
		`[{hostname: lb.example.com}, {ip: 192.0.2.2, ipMode: VIP}]`:     false,
	} {
		service := parseYAML[corev1.Service](t, `{spec: {type: LoadBalancer}, status: {loadBalancer: {ingress: `+addresses+`}}}`)
		if got := snapshot.FromService(service).LoadBalancer.Status.LacksIPMode; got != want {
			t.Errorf("%s: LacksIPMode is %t, want %t", addresses, got, want)
		}
	}
}
