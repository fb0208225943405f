package vipclient

import (
	"strings"
	"testing"

	"headgate/config"
	"headgate/internal/health"
	"headgate/vip/speaker"
)

// want is a part of the message that makes the host degraded, or empty if the host must not be degraded.
func TestHostConditionsThatDegrade(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Status, *speaker.VIPStatus)
		want   string
	}{
		"standby":          {func(*Status, *speaker.VIPStatus) {}, ""},
		"drained":          {func(s *Status, _ *speaker.VIPStatus) { s.Draining = true }, ""},
		"released":         {func(_ *Status, v *speaker.VIPStatus) { v.Released, v.Obstacle = true, "released" }, ""},
		"a member is away": {func(s *Status, _ *speaker.VIPStatus) { s.Members = []speaker.MemberStatus{{Host: "c"}} }, ""},
		// Of the problems with Services, only those that stop traffic (Unserved) degrade the host.
		"a Service's fault": {func(s *Status, _ *speaker.VIPStatus) {
			s.Services = &Services{Conditions: health.List{health.New(health.ForwardingIncomplete, "a peer")}}
		}, ""},
		"the kernel's fault": {func(s *Status, _ *speaker.VIPStatus) {
			s.Services = &Services{Conditions: health.List{health.New(health.ForwardingFailed, "refused")}}
		}, "refused"},
		"link down":          {func(_ *Status, v *speaker.VIPStatus) { v.Obstacle = "eth0 is down" }, "cannot take web: eth0 is down"},
		"released to nobody": {func(_ *Status, v *speaker.VIPStatus) { v.Released, v.Owner = true, "" }, "web has no owner"},
		"starting":           {func(_ *Status, v *speaker.VIPStatus) { v.Owner, v.State = "", speaker.Init }, "no owner yet"},
		"stopping":           {func(s *Status, _ *speaker.VIPStatus) { s.Stopping = true }, "is stopping"},
		"no proxy":           {func(s *Status, _ *speaker.VIPStatus) { s.Ready = false }, "its proxy cannot serve"},
		"started too early":  {func(s *Status, _ *speaker.VIPStatus) { s.RoutesOnly = true }, "systemctl restart headgate-vip"},
	} {
		var s Status
		s.Ready = true
		s.VIPs = []speaker.VIPStatus{{Name: "web", Addresses: []string{"192.0.2.10/32 eth0"}, Owner: "b", State: speaker.Backup}}
		c.change(&s, &s.VIPs[0])
		conditions := s.HostConditions(config.Config{VIP: config.VIP{Interface: "eth0", Addresses: []string{"192.0.2.10"}}})
		got := strings.Join(conditions.Degrading().Messages(), "\n")
		isDegraded := got != ""
		wantDegraded := c.want != ""
		if isDegraded != wantDegraded || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
