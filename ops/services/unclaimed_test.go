package services

import (
	"testing"

	"headgate/config"
	"headgate/gateway/snapshot"
)

func TestAMissingOrMisspeltClassIsNamed(t *testing.T) {
	c := config.LoadBalancer{Class: "headgate.io/edge", Pools: []config.Pool{{Name: "lan"}}}
	for class, want := range map[string]int{"": 1, "headgate": 1, "hedgate.io/edge": 1, c.Class: 0, "metallb.io/metallb": 0} {
		if got := Unclaimed([]*snapshot.Service{{LoadBalancer: &snapshot.LoadBalancer{Class: class}}}, c); len(got) != want {
			t.Errorf("%q: got %+v", class, got)
		}
	}
}
