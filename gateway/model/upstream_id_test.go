package model_test

import (
	"testing"

	"headgate/gateway/model"
)

func TestPartsOfAnUpstreamID(t *testing.T) {
	type parts struct {
		service, port, variant string
		udp, stream, url       bool
	}
	for id, want := range map[model.UpstreamID]parts{
		"shop/web/80":                  {service: "shop/web", port: "80"},
		"shop/udp/80#0a1b2c3d":         {service: "shop/udp", port: "80", variant: "0a1b2c3d"},
		"shop/db/5432#tcp4":            {service: "shop/db", port: "5432", variant: "tcp4", stream: true},
		"kube-system/dns/53#udp":       {service: "kube-system/dns", port: "53", variant: "udp", udp: true, stream: true},
		"shop/2001:db8::1/443#url-own": {service: "shop/2001:db8::1", port: "443", variant: "url-own", url: true},
	} {
		if got := (parts{id.Service(), id.Port(), id.Variant(), id.IsUDP(), id.IsStream(), id.IsURL()}); got != want {
			t.Errorf("%s: got %+v, want %+v", id, got, want)
		}
	}
}

func TestAnUpstreamBelongsOnlyToWholeNames(t *testing.T) {
	const id = model.UpstreamID("shop/web/8080#tcp")
	for name, want := range map[string]bool{
		"shop": true, "shop/web": true, "shop/web/8080": true, "shop/web/8080#tcp": true,
		"": false, "sho": false, "shop/we": false, "shop/web/80": false, "shop/web/8080#udp": false,
	} {
		if id.BelongsTo(name) != want {
			t.Errorf("BelongsTo(%q) is %v", name, !want)
		}
	}
}
