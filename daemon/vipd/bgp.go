package vipd

import (
	"context"
	"net/http"
	"slices"
	"time"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/gateway/bgpconfig"
	"headgate/internal/realtime"
	"headgate/internal/socket"
)

// status returns the state of the BGP sessions. A host without virtual IPs has no sessions.
func (r *bgpAnnouncer) status(now time.Time) bgpconfig.Status {
	if r == nil {
		return bgpconfig.Status{Sessions: []bgpconfig.Session{}}
	}
	s := r.sessions.Status()
	for i := range s.Sessions {
		// Recompute Since as now minus the session's age, so that the two stay consistent after the wall clock has been adjusted. Sub measures
		// the age with the monotonic clock, and Add applies it to the current wall clock.
		offsetFromNow := s.Sessions[i].Since.Sub(now)
		s.Sessions[i].Since = now.Add(offsetFromNow)
	}
	return s
}

func (p *Process) serveBGP(w http.ResponseWriter, _ *http.Request) {
	now := time.Now()
	s := p.routers.status(now)
	response := vipclient.BGP{
		// The lists start empty instead of nil, so that the JSON has [] instead of null.
		Host: p.host, Time: now, Problems: append([]string{}, s.Problems()...), Sessions: s.Sessions, Routes: []bgpconfig.Route{},
	}
	if p.routers != nil {
		response.Routes = append(response.Routes, p.routers.sessions.Routes()...)
		response.AddsToARP = slices.ContainsFunc(p.routers.plan.Load().Advertisements, func(ad bgpconfig.Advertisement) bool {
			return ad.AnnouncedBy == bgpconfig.ARPOwner
		})
	}
	realtime.Yield()
	socket.WriteJSON(w, http.StatusOK, response)
}

func (p *Process) reloadBGP(ctx context.Context, _ vipclient.Order) (string, error) {
	next, err := p.Reread()
	if err != nil {
		return "", err
	}
	p.unappliedSettings.Store(new(settingsThatNeedRestart(p.config, next)))
	if err := p.config.CheckAnnouncementModes(next); err != nil {
		return "", err
	}
	p.services.SetConfiguredBGP(ctx, next.BGPPlan())
	return "the BGP settings are applied", nil
}

func settingsThatNeedRestart(running, next config.Config) (settings []string) {
	for _, setting := range running.Changes(next) {
		if setting.Change == config.ByVIPRestart {
			settings = append(settings, setting.Name)
		}
	}
	// BGP settings normally need no restart. The exception is a change that would switch a configured address to another mode.
	if running.CheckAnnouncementModes(next) != nil && !slices.Contains(settings, "bgp.advertisements") {
		settings = append(settings, "bgp.advertisements")
	}
	return settings
}
