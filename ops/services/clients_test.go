package services

import (
	"net/netip"
	"testing"

	"headgate/gateway/model"
)

func TestClientsAreDescribedByTheShorterList(t *testing.T) {
	one := []netip.Prefix{netip.MustParsePrefix("198.51.100.7/32")}
	for want, admitted := range map[string][]netip.Prefix{
		"only clients in [198.51.100.7/32]":    one,
		"only clients in []":                   {},
		"all clients except [198.51.100.7/32]": model.NewIPAllowList(nil, one).Prefixes(),
	} {
		if got := describeClients(admitted); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
