package symptoms

import (
	"context"
	"strings"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
	"headgate/sync/nginx/luapush"
)

func metaIn(namespace string) snapshot.Meta {
	return snapshot.Meta{Namespace: namespace, Name: "web", UID: "1"}
}

// oneOfTwoEjected is a proxy in which this endpoint of shop/web is ejected.
type oneOfTwoEjected luapush.PeerView

func (oneOfTwoEjected) Ejecting(context.Context) (luapush.Overview, error) {
	return luapush.Overview{Upstreams: []luapush.UpstreamSummary{{Upstream: "shop/web/80", Peers: 2, Ejected: 1}}}, nil
}

func (p oneOfTwoEjected) View(context.Context, string) (luapush.UpstreamPeers, error) {
	return luapush.UpstreamPeers{Peers: []luapush.PeerView{{}, luapush.PeerView(p)}}, nil
}

func TestPodsThatKeepFailingGetAnEvent(t *testing.T) {
	host := &model.Host{}
	for _, namespace := range []string{"shop", "shop", "blog"} {
		host.Routes = append(host.Routes, &model.Route{
			Source: model.Source{Kind: "HTTPRoute", Namespace: namespace, Name: "web"}, Backends: []model.Backend{{Upstream: "shop/web/80"}},
		})
	}
	built := &compose.Result{Model: &model.Model{Hosts: []*model.Host{host}}}
	objects := &snapshot.Snapshot{
		Services:   []*snapshot.Service{{Meta: metaIn("shop")}},
		HTTPRoutes: []*snapshot.HTTPRoute{{Meta: metaIn("blog")}, {Meta: metaIn("shop")}},
	}
	for proxy, want := range map[oneOfTwoEjected]string{
		{EjectedMs: 1, Ejections: 2}:                 "Service shop, HTTPRoute shop",
		{EjectedMs: 1, Ejections: 1}:                 "",
		{EjectedMs: 1, Ejections: 2, Draining: true}: "",
	} {
		var got []string
		for _, event := range FailingPodEvents(t.Context(), proxy, built, objects) {
			got = append(got, event.Object.Kind+" "+event.Object.Namespace)
		}
		if strings.Join(got, ", ") != want {
			t.Errorf("%+v: got Events on %v, want %q", proxy, got, want)
		}
	}
}

func TestAVIPThatIsNotPublished(t *testing.T) {
	for name, change := range map[string]func(*config.Config, *snapshot.Ingress){
		"warns":         func(*config.Config, *snapshot.Ingress) {},
		"published":     func(c *config.Config, _ *snapshot.Ingress) { c.Publish.Addresses = c.VIP.Addresses },
		"no VIP":        func(c *config.Config, _ *snapshot.Ingress) { c.VIP.Addresses = nil },
		"no statuses":   func(c *config.Config, _ *snapshot.Ingress) { c.Status.Enabled = false },
		"from a file":   func(_ *config.Config, ing *snapshot.Ingress) { ing.UID = "" },
		"another class": func(_ *config.Config, ing *snapshot.Ingress) { ing.Name = "other" },
		"during a migration": func(_ *config.Config, ing *snapshot.Ingress) {
			ing.StatusAddresses = []networkingv1.IngressLoadBalancerIngress{{IP: "192.0.2.9"}}
		},
	} {
		c := config.Config{VIP: config.VIP{Addresses: []string{"192.0.2.10"}}}
		c.Status.Enabled = true
		ing := &snapshot.Ingress{Meta: metaIn("shop")}
		built := &compose.Result{ServedObjects: map[string][]snapshot.Key{"Ingress": {ing.Key}}}
		change(&c, ing)
		if got := UnpublishedAddress(c, built, &snapshot.Snapshot{Ingresses: []*snapshot.Ingress{ing}}); (len(got) == 1) != (name == "warns") {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

func TestUnservedObjectsGetAnEventOnceTheyHaveSettled(t *testing.T) {
	typo, correct := &snapshot.Gateway{Meta: metaIn("blog")}, &snapshot.Gateway{Meta: metaIn("shop")}
	typo.Spec.GatewayClassName, correct.Spec.GatewayClassName = "wbe", "web"
	objects := &snapshot.Snapshot{
		Gateways: []*snapshot.Gateway{typo, correct}, GatewayClasses: []*snapshot.GatewayClass{{Meta: metaIn("")}},
		Services: []*snapshot.Service{
			{Meta: metaIn("blog")}, {Meta: metaIn("shop"), HasSelector: true, Ports: []snapshot.ServicePort{{Number: 53, Protocol: "UDP"}}},
		},
	}
	built := &compose.Result{Model: &model.Model{Streams: []*model.Stream{
		{Kind: "Service", Namespace: "shop", Name: "web", Transport: model.UDP, Upstream: "shop/web/53#udp4"},
		{Kind: "Service", Namespace: "blog", Name: "web", Transport: model.UDP, Upstream: "shop/web/53#udp4"},
		{Kind: "Service", Namespace: "shop", Name: "web", Transport: model.TCP, Upstream: "shop/web/80#tcp4"},
	}}}
	built.Model.Upstreams = sorted.Of(&model.Upstream{ID: "shop/web/80#tcp4", Peers: []model.Peer{{}}})
	unclaimed := map[snapshot.Key]string{metaIn("blog").Key: "there is no address pool"}
	unserved := Unserved{Built: built, Objects: objects, Unclaimed: unclaimed, Probes: func() []reach.ServiceVerdict {
		return []reach.ServiceVerdict{{Upstream: "shop/web/80#tcp4", State: reach.ServiceRefusing}}
	}}
	if lines := unserved.Lines(unroutedShop{}); len(lines) != 4 {
		t.Errorf("the status has %q", lines)
	}
	if events := unserved.Events(typo.Created); len(events) > 0 {
		t.Errorf("new objects get %+v", events)
	}
	events := unserved.Events(typo.Created.Add(time.Minute))
	want := []string{"no address pool", `no GatewayClass "wbe"`, "the selector of Service shop/web", "Set targetPort"}
	for i, text := range want {
		if len(events) != len(want) || !strings.Contains(events[i].Message, text) {
			t.Fatalf("got %+v, want %q", events, want)
		}
	}
}
