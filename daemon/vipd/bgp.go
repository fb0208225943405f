package vipd

import (
	"context"
	"net/http"
	"slices"
	"time"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/gateway/bgpconfig"
	"headgate/internal/socket"
)

// bgpStatus has no sessions on a host without VIPs. Its times are on the wall clock of now.
func (p *Process) bgpStatus(now time.Time) bgpconfig.Status {
	if p.bgp == nil {
		return bgpconfig.Status{Sessions: []bgpconfig.Session{}}
	}
	s := p.bgp.Status()
	for i := range s.Sessions {
		s.Sessions[i].Since = now.Add(s.Sessions[i].Since.Sub(now))
	}
	return s
}

func (p *Process) serveBGP(w http.ResponseWriter, _ *http.Request) {
	now := time.Now()
	s := p.bgpStatus(now)
	answer := vipclient.BGP{Host: p.host, Time: now, Problems: append([]string{}, s.Problems()...), Sessions: s.Sessions, Routes: []bgpconfig.Route{}}
	if p.bgp != nil {
		answer.Routes = append(answer.Routes, p.bgp.Routes()...)
		answer.AddsToARP = slices.ContainsFunc(p.routers.plan.Load().Advertisements, func(ad bgpconfig.Advertisement) bool {
			return ad.From == bgpconfig.ARPOwner
		})
	}
	p.throttle.yield()
	socket.WriteJSON(w, http.StatusOK, answer)
}

// reloadBGP takes the key bgp from the configuration as it is now.
func (p *Process) reloadBGP(ctx context.Context, _ vipclient.Order) (string, error) {
	next, err := p.Reread()
	if err != nil {
		return "", err
	}
	p.changedKeys.Store(new(keysForRestart(p.config, next)))
	if err := p.config.KeepsModes(next); err != nil {
		return "", err
	}
	s := p.services
	s.mu.Lock()
	defer s.mu.Unlock()
	s.configured = next.Peering()
	if s.replan(); s.desired != nil && !s.served.Load().plan.Equal(s.plan()) {
		s.pass(ctx, nil)
	}
	return "the BGP settings are in force", nil
}

// keysForRestart lists the changes from running to next that only a restart of the VIP process applies.
func keysForRestart(running, next config.Config) (keys []string) {
	for _, k := range running.Changes(next) {
		if k.Change == config.ByVIPRestart {
			keys = append(keys, k.Name)
		}
	}
	if running.KeepsModes(next) != nil && !slices.Contains(keys, "bgp.advertisements") {
		keys = append(keys, "bgp.advertisements")
	}
	return keys
}

// replan joins the plan of the configuration with that of the daemon. s.mu is held.
func (s *services) replan() {
	plan := s.configured
	if s.desired != nil {
		plan = plan.With(s.desired.Peering)
	}
	if s.p.routers != nil {
		s.p.routers.setPlan(plan)
	}
}
