package nginxconf

import (
	"strings"
	"testing"

	"headgate/gateway/model"
)

// ModSecurity must see the whole body before the backend gets any of it, so a streaming copy would let an upload bypass the rules.
func TestALocationWithAFirewallHasNoCopyThatStreamsTheBody(t *testing.T) {
	settings := testSettings()
	settings.BodySpaceBytes = 1 << 30
	layout := testLayout()
	layout.ModSecurity = "/usr/lib/nginx/modules/ngx_http_modsecurity_module.so"
	plain := model.Profile{BodyClass: model.BodyUnlimited}
	inspected := model.Profile{BodyClass: model.BodyUnlimited, Firewall: model.Firewall{Enabled: true}}
	config, err := Render(&model.Model{
		Settings: settings, Listeners: []model.Listener{httpListener("0.0.0.0:80")},
		Hosts: []*model.Host{{Name: "a.test", Routes: []*model.Route{routeWithProfile(plain), routeWithProfile(inspected)}}},
	}, layout)
	if err != nil {
		t.Fatal(err)
	}
	hasLocation := func(p model.Profile, kind uploadCopy) bool {
		return strings.Contains(string(config.Text), p.Name()+string(kind)+" {")
	}
	if !hasLocation(inspected, "") {
		t.Fatal("the profile with a firewall has no location")
	}
	for _, kind := range []uploadCopy{streamedCopy, wideWindowCopy} {
		if !hasLocation(plain, kind) {
			t.Errorf("the location without a firewall lacks the copy %s", kind)
		}
		if hasLocation(inspected, kind) {
			t.Errorf("the location with a firewall has the copy %s", kind)
		}
	}
}
