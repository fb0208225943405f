package vipclient

import (
	"fmt"
	"slices"

	"headgate/sync/config"
	"headgate/vip/speaker"
)

// Unserved lists what this host should serve by its configuration c, and does not or could not. Unlike Degraded, it leaves out
// the state of other hosts, the mistakes of single Services, and what 'headgate undrain' ends.
func (s Status) Unserved(c config.Config) (list []string) {
	if s.StartedWithoutVIPs(c) {
		return []string{"the VIP process was started before VIPs or pools were configured: run `systemctl restart headgate-vip`"}
	}
	if s.Stopping {
		return []string{"the VIP process is stopping"}
	}
	if s.Services != nil {
		list = append(list, s.Services.Unserved...)
	}
	for _, v := range s.VIPs {
		switch fault := s.vipFault(v); {
		case v.Released && v.Owner != "":
		case fault != "":
			list = append(list, fault)
		case v.Owner == "" && len(v.Addresses) > 0:
			list = append(list, v.Name+" has no owner yet: the VIP process is starting")
		case v.Mode == speaker.ByAll && (v.State == speaker.Init || slices.Contains(v.Servers, speaker.Server{Host: s.Host, Role: speaker.Joining})):
			list = append(list, v.Name+" is not announced by this host yet")
		}
	}
	list = append(list, s.unassigned()...)
	if len(s.VIPs) > 0 && !s.Ready {
		list = append(list, fmt.Sprintf("this host takes no VIPs, because its proxy cannot serve: %s", s.Health))
	}
	return list
}
