package vipclient

import (
	"slices"

	"headgate/config"
	"headgate/internal/health"
	"headgate/vip/speaker"
)

// HostConditions includes temporary states that `headgate status --wait` must wait out, such as a VIP that is not announced yet.
func (s Status) HostConditions(c config.Config) (list health.List) {
	if s.NeedsRestartFor(c) {
		list.Add(health.VIPRestartNeeded,
			"the VIP process was started before VIPs, pools or members were configured: run `systemctl restart headgate-vip`")
		list.AddEach(health.VIPConfigNotInUse, s.ConfigFaults)
		return list
	}
	if s.Stopping {
		return health.List{health.New(health.VIPProcessStopping, "the VIP process is stopping")}
	}
	// VIPProxyNotReady is left out here, and added below only if it matters.
	list = slices.Concat(s.AllConditions().Without(health.VIPProxyNotReady), s.pendingVIPs(), s.runningHooks())
	if len(s.VIPs) > 0 && !s.Ready { // without VIPs, the daemon's own check of the proxy is enough
		list.Add(health.VIPProxyNotReady, "this host takes no VIPs, because its proxy cannot serve: %s", s.Health)
	}
	return list
}

func (s Status) pendingVIPs() (list health.List) {
	for _, v := range s.VIPs {
		_, hasFault := s.vipCondition(v)
		joining := slices.Contains(v.Servers, speaker.Server{Host: s.Host, Role: speaker.Joining})
		aboutToAnnounce := v.State == speaker.Init || joining
		releasedToOtherHost := v.Released && v.Owner != ""
		switch {
		case hasFault || releasedToOtherHost:
			continue // AllConditions reports both cases.
		case v.Owner == "" && len(v.Addresses) > 0:
			list = append(list, health.New(health.VIPPending, "%s has no owner yet: the VIP process is starting", v.Name).About(v.Name))
		case v.Mode == speaker.ByAll && aboutToAnnounce:
			list = append(list, health.New(health.VIPPending, "%s is not announced by this host yet", v.Name).About(v.Name))
		}
	}
	return list
}
